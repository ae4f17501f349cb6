"""Keep other packages from deciding which CAs gossipd trusts.

pip-system-certs replaces `ssl.SSLContext` with truststore's class whenever Python starts. That class adds the
system's CAs to every context, so any certificate from a public or company CA would pass for the cluster's.
"""

import sys

_STANDARD_PACKAGES = ("gevent", "ssl", "_ssl", "builtins")


def restore_standard_ssl() -> None:
    """Undo truststore's injection. Call this before `gevent.ssl` is imported, which subclasses what it finds.

    This affects the whole process, so it is for gossipd's own programs and not for the library.
    """
    if "ssl" not in sys.modules:  # then nothing was injected, and most commands never need the module
        return
    for cls in sys.modules["ssl"].SSLContext.__mro__:  # pip has its own copy, and both may be injected
        vendor, package, _ = cls.__module__.partition("truststore")
        if extract := getattr(sys.modules.get(vendor + package), "extract_from_ssl", None):
            extract()


def describe_replaced_ssl(context_class: type) -> str | None:
    """Return an error message unless `context_class` is the `SSLContext` of Python or of gevent."""
    for cls in context_class.__mro__:
        if cls.__module__.partition(".")[0] not in _STANDARD_PACKAGES:
            return (
                f"the module {cls.__module__} has replaced Python's ssl.SSLContext, and may trust CAs that "
                "the settings do not name; run gossipd in a virtual environment without that module"
            )
    return None
