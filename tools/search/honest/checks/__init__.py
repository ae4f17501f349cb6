"""The properties of the honest search, one in each module.

The checks compare what a user can see (events, member tables, views and traffic) with the ground truth of the
plan. Each check's docstring states when the property applies. A node is *healthy* during a period if it was
running and had no fault of its own: no pause, outage, packet loss, CPU quota or wrong clock.
"""
