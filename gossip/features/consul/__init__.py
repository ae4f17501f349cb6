"""The read-only part of Consul's HTTP API, through which other programs discover the named services.

`api` routes and validates requests, `catalog` builds the answers, and `blocking` gives each answer an
index. A node imports this package only once it has a service and receives such a request.
"""
