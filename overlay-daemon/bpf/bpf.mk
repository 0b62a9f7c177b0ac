# The eBPF programs. Their objects are committed, so that a build needs no clang.
.PHONY: fast-path lint-bpf

BPF_SOURCES := overlay-daemon/bpf
BPF_OUTPUT ?= $(BPF_SOURCES)
BPF_OBJECTS := fast_path.o gate.o send_frame.o
BPF_COMPILE = clang -O2 -target bpf -Wall -I/usr/include/$(shell uname -m)-linux-gnu -c

fast-path: ## The committed objects of the eBPF programs (requires clang and llvm 14, libbpf-dev)
	for name in fast_path gate; do \
	 $(BPF_COMPILE) -g -fno-strict-aliasing -ffile-prefix-map=$(CURDIR)=. $(BPF_SOURCES)/$$name.c -o $(BPF_OUTPUT)/$$name.o && \
	 llvm-strip -g --remove-section=.BTF.ext $(BPF_OUTPUT)/$$name.o || exit; done
	$(BPF_COMPILE) $(BPF_SOURCES)/send_frame.c -o $(BPF_OUTPUT)/send_frame.o

lint-bpf:
	@mkdir -p $(OUTPUT)
	@if clang --version 2>/dev/null | grep -q 'version 14'; then \
	 $(MAKE) fast-path BPF_OUTPUT=$(OUTPUT) && \
	 for object in $(BPF_OBJECTS); do cmp $(OUTPUT)/$$object $(BPF_SOURCES)/$$object || exit; done; \
	 else echo "skipped: the comparison of the fast path's object with its source: clang 14 is not installed"; fi
