#!/bin/sh
# The RUSTC_WRAPPER of `make build`. It adds the options for the program heddle-cni, which cargo can only give to all programs of a build.
# NEXT_WRAPPER is the user's own wrapper, if any.
set -eu
case " $* " in
*" --cfg position_independent "*) relocation=pic ;;
*) relocation=static ;;
esac
case " $* " in
*" --crate-name heddle_cni "*) set -- "$@" -C lto=fat -C relocation-model=$relocation ;;
esac
case " $* " in
*" --crate-name heddle_cni "*" --target "*"-linux-musl "*) set -- "$@" -C "link-arg=-Wl,--no-eh-frame-hdr" -C "link-arg=-T$(dirname "$0")/without-unwinding.ld" ;;
esac
exec ${NEXT_WRAPPER:+"$NEXT_WRAPPER"} "$@"
