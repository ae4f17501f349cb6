#!/bin/sh
# Usage: find_python.sh [PREFERRED]
#
# Print the first command that starts Python 3.14 or later: PREFERRED, `python3`, or the newest `python3.N` on the
# PATH. If there is none, print `python3`, so that the Makefile's refusal names its version.
versioned=$(
    IFS=:
    for directory in $PATH; do
        for file in "$directory"/python3.[1-9][0-9]; do
            [ -x "$file" ] && echo "${file##*/}"
        done
    done | sort -ru
)
for python in ${1:+"$1"} python3 $versioned; do
    if $python -I -c 'import sys; sys.exit(sys.version_info < (3, 14))' </dev/null >/dev/null 2>&1; then
        echo "$python"
        exit
    fi
done
echo python3
