#!/bin/sh
# Runs a command of the Makefile with the programs that it has downloaded on the PATH, also through sudo, and with backtraces of errors.
exec env PATH="$HEDDLE_PATH" RUST_LIB_BACKTRACE=1 "$@"
