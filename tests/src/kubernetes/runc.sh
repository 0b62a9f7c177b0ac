#!/bin/sh
# Wraps runc to add the lab's HEDDLE_TRUSTED_NETWORKS to each container's environment, so that it applies however Heddle was installed.
# If a pod sets the variable itself, its value wins.
option='' spec=''
for word; do
    case $option in
    --bundle) spec=$word/config.json ;;
    --process) spec=$word ;;
    esac
    option=$word
done
if [ -n "$spec" ] && [ -n "${HEDDLE_TRUSTED_NETWORKS:-}" ]; then
    sed -i "/HEDDLE_TRUSTED_NETWORKS=/!s|\"env\":\\[\"|&HEDDLE_TRUSTED_NETWORKS=$HEDDLE_TRUSTED_NETWORKS\",\"|" "$spec"
fi
exec runc "$@"
