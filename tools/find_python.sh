#!/bin/sh
# Print the quoted path of the first Python 3.14 or later among $PYTHON, `python3` and the newest `python3.N` on the
# PATH. If there is none, print `python3`, so that the Makefile's refusal names its version.
versioned=$(
    IFS=:
    for directory in $PATH; do
        for file in "$directory"/python3.[1-9][0-9]; do
            [ -x "$file" ] && echo "${file##*/}"
        done
    done | sort -ru
)
probe='import shlex, sys; sys.exit(1) if sys.version_info < (3, 14) else print(shlex.quote(sys.executable))'
# In the clone, pyenv offers only the version in .python-version. If that is not installed, ask it from outside.
for directory in . /; do
    for python in ${PYTHON:+"$PYTHON"} python3 $versioned; do
        (cd "$directory" && eval "$python"' -I -c "$probe"') </dev/null 2>/dev/null && exit
    done
done
echo python3
