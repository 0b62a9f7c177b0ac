# The eBPF programs. Their objects are committed, so that a build needs no clang.
.PHONY: fast-path lint-bpf

FAST_PATH := overlay-daemon/bpf/fast_path
FAST_PATH_OBJECT ?= $(FAST_PATH).o
SEND_FRAME := overlay-daemon/bpf/send_frame
SEND_FRAME_OBJECT ?= $(SEND_FRAME).o

fast-path: ## The committed objects of the eBPF programs (requires clang and llvm 14, libbpf-dev)
	clang -O2 -g -fno-strict-aliasing -ffile-prefix-map=$(CURDIR)=. -target bpf -Wall -I/usr/include/$(shell uname -m)-linux-gnu -c $(FAST_PATH).c -o $(FAST_PATH_OBJECT)
	llvm-strip -g --remove-section=.BTF.ext $(FAST_PATH_OBJECT)
	clang -O2 -target bpf -Wall -I/usr/include/$(shell uname -m)-linux-gnu -c $(SEND_FRAME).c -o $(SEND_FRAME_OBJECT)

lint-bpf:
	@mkdir -p $(OUTPUT)
	@if clang --version 2>/dev/null | grep -q 'version 14'; then \
	 $(MAKE) fast-path FAST_PATH_OBJECT=$(OUTPUT)/fast_path.o SEND_FRAME_OBJECT=$(OUTPUT)/send_frame.o && \
	 cmp $(OUTPUT)/fast_path.o $(FAST_PATH).o && cmp $(OUTPUT)/send_frame.o $(SEND_FRAME).o; \
	 else echo "skipped: the comparison of the fast path's object with its source: clang 14 is not installed"; fi
