# Heddle's entry points; `make help` lists them all. They add packages and root to cargo's commands.
.DEFAULT_GOAL := build
.PHONY: help demo test build install lint clean

OUTPUT  = $(or $(CARGO_TARGET_DIR),target)
AS_ROOT := $(CURDIR)/scripts/as-root.sh
# The programs that are downloaded instead of installed.
TOOLS   := $(CURDIR)/target/tools
export PATH := $(TOOLS):$(PATH):/usr/local/bin:/usr/sbin:/sbin
# Huge pages save rustc most of its page faults.
export MALLOC_CONF ?= thp:always,metadata_thp:always
# The commit of the last release, 0.7.0. The tests upgrade from this release, and the benchmark compares against it.
PREVIOUS := 32304a35
# The checks of the machine come before the builds. Cargo itself uses all processors.
.NOTPARALLEL:

help: ## This list
	@awk -F ':.*## ' '/^[a-z0-9-]+:.*## / { if (FILENAME != file) print "\n" (file = FILENAME); printf "  %-20s%s\n", $$1, $$2 }' $(MAKEFILE_LIST)

demo: can-demo programs ## Three virtual nodes, their pods and the packets between them; nothing remains
	@scripts/privileges.sh run $(OUTPUT)/debug/demo

test: can-test test-deps programs ## The quick tests, as root (SUITES="bridge portmap::traffic": all of those)
	$(if $(SUITES),$(RUN_SUITES),$(SIDE_BY_SIDE) $(CARGO_TEST) --tests)

build: compiler ## The static programs, in dist/
	$(BUILD_STATIC) -p heddle -p heddle-cni
	@mkdir -p $(DIST)
	@for program in heddle-cni heddle; do cmp -s $(BUILT)/$$program $(DIST)/$$program || install $(BUILT)/$$program $(DIST) || exit; done
	@stat -c '%n: %s bytes, for $(TARGET)' $(DIST)/heddle-cni $(DIST)/heddle

install: build ## Installs the plugins on this machine (see install.sh --help)
	$(AS_ROOT) ./install.sh

lint: lint-rust lint-dependencies lint-bpf lint-scripts lint-workflows ## What a change must pass besides the tests

clean: ## Deletes all that was built or downloaded
	cargo clean
	rm -rf dist

include tests/suites/suites.mk
include tests/machines.mk
include tests/kernels/kernels.mk
include tests/suites/kubernetes/kubernetes.mk
include tests/bench/bench.mk
include scripts/deps.mk
include scripts/lint.mk
include overlay-daemon/bpf/bpf.mk
include packaging/static.mk
include packaging/release.mk
include packaging/site/site.mk
