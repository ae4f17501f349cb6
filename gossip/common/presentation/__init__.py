"""Sentences about members and outages, which the shell, the web UI and alerts share so that they agree."""
