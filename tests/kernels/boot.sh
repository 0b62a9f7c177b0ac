#!/bin/sh
# Runs a program in a virtual machine, as cargo's runner: with the kernel in $HEDDLE_KERNEL, which run.sh prepares, and with the
# files, environment and current directory of this machine. The program can only change the files in $HEDDLE_KERNEL, with
# HEDDLE_RECORD add files to the recordings of releases, and with INSTA_UPDATE=always update the snapshots of the rules.
set -eu
kernel=$HEDDLE_KERNEL
memory=${HEDDLE_MEMORY:-2G}
tests=$(realpath "$(dirname "$0")/..")
recordings=
if [ -n "${HEDDLE_RECORD:-}" ]; then recordings=$tests/fixtures/releases; fi
if [ "${INSTA_UPDATE:-}" = always ]; then recordings=$tests/suites/rulesets; fi
rm -f "$kernel/status" "$kernel/socket"

# Quotes its arguments for a shell.
quote() {
    for word; do printf " '%s'" "$(printf %s "$word" | sed "s/'/'\\\\''/g")"; done
}
{
    export -p
    if [ -n "$recordings" ]; then
        mkdir -p "$kernel/recorded"
        echo "mount --bind$(quote "$kernel/recorded" "$recordings") || exit"
    fi
    echo "cd$(quote "$PWD")"
    echo "exec$(quote "$@")"
} >"$kernel/command"

# Debian 12 has the program in this directory, later versions in the other one.
PATH=$PATH:/usr/lib/qemu:/usr/libexec virtiofsd --socket-path="$kernel/socket" -o source=/ -o sandbox=chroot -o cache=always \
    >"$kernel/virtiofsd.log" 2>&1 &
files=$!
trap 'kill $files 2>/dev/null || true' EXIT
while ! [ -S "$kernel/socket" ]; do
    kill -0 $files 2>/dev/null || { cat "$kernel/virtiofsd.log" >&2; exit 1; }
    sleep 0.1
done

# Without KVM, QEMU emulates one processor, and the clock advances by a nanosecond for each instruction. Timeouts and measured times
# are then those of a slow but real machine, whatever the load on this one. Vector instructions take longer to emulate than the code
# that they replace. (The module kvm_pvm only runs kernels that were built for it.)
# The processor lacks cx16: QEMU 7.2 can corrupt the flags in cmpxchg16b, and an interrupt then causes a double fault.
processor="-accel tcg -icount shift=0 -cpu qemu64,+rdrand,-cx16"
clock=
# A second processor hangs while QEMU 7.2 counts instructions, so several run in parallel on the host's clock. To keep timeouts
# reasonable, the guest is told that its time stamp counter has 10 GHz, which slows its time down about four times.
if [ "${HEDDLE_PROCESSORS:-1}" -gt 1 ]; then
    processor="-accel tcg,thread=multi -smp $HEDDLE_PROCESSORS -cpu qemu64,+rdrand,-cx16"
    clock="tsc_early_khz=10000000 tsc=reliable"
fi
# The machines of the benchmark set HEDDLE_EMULATED, and always count instructions.
if [ -z "${HEDDLE_EMULATED:-}" ] && [ -w /dev/kvm ] && { [ -d /sys/module/kvm_intel ] || [ -d /sys/module/kvm_amd ]; }; then processor="-accel kvm -cpu host -smp 2" clock=; fi
# Without AVX2, WireGuard's cipher would hide all other costs of a stream. Without xsaveopt, the guest hangs in QEMU 7.2.
if [ -n "${HEDDLE_EMULATED:-}" ]; then processor=$processor,+ssse3,+sse4.1,+sse4.2,+xsave,+xsaveopt,+avx,+avx2; fi
# With fixed addresses, QEMU translates each program only once.
parameters="norandmaps mitigations=off init_on_alloc=0 cryptomgr.notests no_timer_check $clock"
case ${HEDDLE_SUITES:-} in
without_ipv6::*) parameters="$parameters ipv6.disable=1" ;;
# Without mitigations, the eBPF verifier does not examine speculative paths.
fast_path::* | encrypted_fast_path::busy_*) parameters="$parameters mitigations=auto" ;;
esac
# shellcheck disable=SC2086
qemu-system-x86_64 -nodefaults -no-user-config -no-reboot -display none -serial stdio \
    -machine q35,memory-backend=memory $processor -m "$memory" \
    -object "memory-backend-memfd,id=memory,size=$memory,share=on" \
    -chardev "socket,id=files,path=$kernel/socket" -device vhost-user-fs-pci,chardev=files,tag=files ${HEDDLE_DEVICES:-} \
    -kernel "$kernel"/files/boot/vmlinuz-* -initrd "$kernel/initramfs" \
    -append "console=ttyS0 quiet loglevel=3 panic=-1 $parameters HEDDLE_KERNEL=$kernel" </dev/null
if ! [ -s "$kernel/status" ]; then
    echo "the virtual machine ended before the program" >&2
    exit 1
fi
if [ -n "$recordings" ]; then cp -R "$kernel/recorded/." "$recordings"; fi
exit "$(cat "$kernel/status")"
