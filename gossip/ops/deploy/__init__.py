"""Operations on hosts, over ssh: installation, rolling deploys, secret rotation and the Ansible inventory.

These commands use the operator's own `ssh` and `sudo`; cluster membership grants no access to a host. They
run on real threads, without gevent.
"""


class DeployError(Exception):
    """A host cannot be reached or changed as requested. The message is one line for the user."""
