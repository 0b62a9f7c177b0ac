#!/bin/sh
# Prints `commands=` and a JSON list with a command for each step of .ci/release and .ci/weekly. It leaves out the steps that call
# a function require_*, and names them on standard error: a hosted runner has neither the programs of Kubernetes' own tests nor a current CoreDNS.
set -eu
cd "$(dirname "$0")/.."
awk '
    /^step_/ { step = substr($1, 6, length($1) - 7); gsub("_", "-", step) }
    step && $1 ~ /^require_/ { print "left out: " FILENAME " " step >"/dev/stderr"; step = "" }
    step && /^}/ { list = list separator "\"" FILENAME " " step "\""; separator = ", "; step = "" }
    END { print "commands=[" list "]" }
' .ci/release .ci/weekly
