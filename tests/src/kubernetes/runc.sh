#!/bin/sh
# Runs runc, and passes the lab's trusted networks on to the container, however it was installed. A pod's own value wins.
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
