#!/bin/sh
# Starts and stops no service: see ../require.sh.
