"""Alerts about dead hosts and failing health checks: one alert per outage, without a central server.

`notifier` feeds a node's events into `incidents`. `scheduler` decides which node sends an alert and when,
using the delivery `claims` of other nodes and a rate limit (`budget`). `formatting` writes the alert, and
`delivery` sends it to a receiver, whose answer `responses` interprets.

`announcer` puts the lasting problems that `own_troubles` finds into this node's record, where they count as
failing checks for every sender.
"""
