#!/bin/sh
# Usage: check_venv.sh DIRECTORY [PYTHON]
#
# Print why the Makefile must rebuild this virtual environment, or nothing if it is usable or does not exist.
# With PYTHON, the environment must also be based on that interpreter.
venv=$1
shift

# Packages are stored per minor version, so an upgraded Python still starts, but finds none of them.
finds_packages() {
    "$venv/bin/python" -I -c 'import os, sysconfig; os.stat(sysconfig.get_path("purelib"))'
}

# The environment's scripts contain the absolute path at which it was created.
is_in_place() (
    . "$venv/bin/activate" && [ "$VIRTUAL_ENV/bin" -ef "$venv/bin" ]
)

describe_python() {
    "$@" -I -c 'import os, sys; print(os.path.realpath(sys.base_prefix), sys.version)'
}

[ -f "$venv/pyvenv.cfg" ] || exit 0
exec 2>/dev/null
if [ ! -f "$venv/bin/activate" ]; then
    echo "it is incomplete"
elif ! finds_packages; then
    echo "its Python was upgraded or removed"
elif ! "$venv/bin/python" -I -c 'import sys; sys.exit(sys.version_info < (3, 14))'; then
    echo "its Python is older than 3.14"
elif ! is_in_place; then
    echo "it was moved or copied"
elif [ $# -gt 0 ] && [ "$(describe_python "$@")" != "$(describe_python "$venv/bin/python")" ]; then
    echo "it was made with another Python"
fi
