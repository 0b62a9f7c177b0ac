# Heddle's everyday commands. `make demo` and `make test` require root (or sudo) to create namespaces.
.DEFAULT_GOAL := build
.PHONY: build other-machine fast-path sbom release packages test-package test-systemd image programs test try test-kernels fresh test-k8s conformance policy-conformance soak demo bench bench-encryption bench-peers lint deps missing required install clean

# The directory of the built programs.
DIST    := dist
# Evaluated when used: not every command requires rustc.
HOST     = $(shell rustc -vV | sed -n 's/^host: //p')
MUSL    := $(shell uname -m)-unknown-linux-musl
# The target of the shipped programs: static musl if rustup has it, otherwise static glibc.
TARGET   = $(eval TARGET := $(shell { rustup target list --installed 2>/dev/null | grep -qx $(MUSL) \
                     || rustup target add $(MUSL) >/dev/null 2>&1; } && echo $(MUSL) || echo $(HOST)))$(TARGET)
STATIC   = $(if $(filter %-musl,$(TARGET)),,-C target-feature=+crt-static)
# heddle-cni is linked at a fixed address, which saves a quarter of its start-up time; PIE=1 makes it position independent.
# The daemon is always position independent. See docs/decisions/0015-fixed-load-address.md.
PIE     ?=
RELOCATION := $(if $(PIE),pic,static)
# The C code of the TLS library uses no C library: without a compiler for musl, any other compiler works.
export CC_$(subst -,_,$(MUSL)) ?= $(if $(shell command -v musl-gcc),musl-gcc,cc)
# `make release` also builds for this machine, with Debian's cross compiler.
OTHER   := $(firstword $(filter-out $(shell uname -m),x86_64 aarch64))
OTHER_TARGET := $(OTHER)-unknown-linux-musl
OTHER_CC := $(OTHER)-linux-gnu-gcc
export CC_$(subst -,_,$(OTHER_TARGET)) ?= $(OTHER_CC)
export CARGO_TARGET_$(shell echo $(OTHER_TARGET) | tr a-z- A-Z_)_LINKER ?= $(OTHER_CC)
# Paths of the build machine do not become part of the programs: the same commit results in the same bytes.
BUILD_FLAGS = $(RUSTFLAGS) $(STATIC) --remap-path-prefix=$(CURDIR)=. --remap-path-prefix=$(or $(CARGO_HOME),$(HOME)/.cargo)=cargo
OUTPUT   = $(or $(CARGO_TARGET_DIR),target)
AS_ROOT := $(if $(filter 0,$(shell id -u)),,sudo -E)
TOOLS   := $(CURDIR)/target/tools
FAST_PATH := overlay-daemon/bpf/fast_path
FAST_PATH_OBJECT ?= $(FAST_PATH).o
# With `--workspace`, all commands use the same features of the dependencies, which are then compiled once.
# The tests find the programs that cargo builds for debugging; these variables select the shipped ones.
SHIPPED := HEDDLE_CNI="$(CURDIR)/dist/heddle-cni" HEDDLE="$(CURDIR)/dist/heddle"
CARGO_TEST = PATH="$(TOOLS):$$PATH" RUST_LIB_BACKTRACE=1 \
             cargo --config 'target.$(HOST).runner="$(RUNNER)"' test --locked --workspace
RUNNER   = $(or $(AS_ROOT),env)
CNITOOL := github.com/containernetworking/cni/cnitool@v1.3.0
HELM    := helm.sh/helm/v3/cmd/helm@v3.22.2
# Not in TOOLS, which is on the PATH of the tests: the reference's `bridge` would hide that of iproute2.
PEERS   := $(TOOLS)/reference
PLUGINS := github.com/containernetworking/plugins
POLICY_API := sigs.k8s.io/network-policy-api@v0.3.1
POLICY_TESTS := $(TOOLS)/network-policy-api
PEER_PLUGINS := main/bridge main/loopback ipam/host-local meta/portmap meta/bandwidth meta/firewall
FLANNEL := github.com/flannel-io/flannel
FLANNEL_SOURCE := $(PEERS)/flannel-source
# The last version of the plugin in the repository of the reference plugins.
FLANNEL_PLUGIN := $(PLUGINS)/plugins/meta/flannel@v0.9.1
# This backend uses a module that is not available everywhere, and it is not measured.
FLANNEL_LEFT_OUT := pkg/backend/tencentvpc

# Programs or files, each with its Debian package. Without the first list nothing can be built; without a part of the second
# list, the tests that use it are skipped.
REQUIRED := cc:gcc /usr/include/stdio.h:libc6-dev
OPTIONAL := ip:iproute2 nft:nftables iptables:iptables conntrack:conntrack sysctl:procps strace:strace \
            busybox:busybox-static /usr/lib/cni/bridge:containernetworking-plugins containerd:containerd runc:runc \
            podman:podman etcd:etcd-server etcdctl:etcd-client chromium:chromium curl:curl dig:bind9-dnsutils \
            nc:netcat-openbsd prometheus:prometheus bird:bird2 /usr/lib/frr/bgpd:frr gobgpd:gobgpd \
            rpmbuild:rpm qemu-aarch64-static:qemu-user-static ipvsadm:ipvsadm valgrind:valgrind
# The packages of the parts in list $(1) that are not installed.
absent = $(strip $(foreach part,$(1),$(shell part=$(firstword $(subst :, ,$(part))); \
         command -v $$part >/dev/null || test -e $$part || echo $(lastword $(subst :, ,$(part))))))
RUSTUP := https://sh.rustup.rs

build: required ## The static programs, in dist/
	RUSTFLAGS="$(BUILD_FLAGS)" cargo build --locked --profile dist --target $(TARGET) -p heddle
	RUSTFLAGS="$(BUILD_FLAGS)" cargo rustc --locked --profile dist --target $(TARGET) -p heddle-cni -- -C relocation-model=$(RELOCATION)
	install -D -t $(DIST) $(OUTPUT)/$(TARGET)/dist/heddle-cni $(OUTPUT)/$(TARGET)/dist/heddle
	@stat -c '%n: %s bytes, for $(TARGET)' $(DIST)/heddle-cni $(DIST)/heddle

other-machine: # The programs for $(OTHER), in dist/$(OTHER).
	@rm -rf dist/$(OTHER)
	@if ! command -v $(OTHER_CC) >/dev/null; then \
	 echo "skipped: the packages for $(OTHER): $(OTHER_CC) is not installed (apt-get install gcc-$(subst _,-,$(OTHER))-linux-gnu)"; \
	 else rustup target add $(OTHER_TARGET) && $(MAKE) build TARGET=$(OTHER_TARGET) DIST=dist/$(OTHER); fi

sbom: ## The dependencies of the shipped programs in CycloneDX format, in dist/ (requires cargo-cyclonedx)
	@rm -f dist/*.cdx.json
	@if ! command -v cargo-cyclonedx >/dev/null; then \
	 echo "skipped: the lists of dependencies: cargo-cyclonedx is not installed (cargo install cargo-cyclonedx)"; else \
	 SOURCE_DATE_EPOCH=$$(git log -1 --format=%ct) \
	 cargo cyclonedx --quiet --format json --spec-version 1.5 --describe binaries --no-build-deps --target $(TARGET) && \
	 install -d dist && \
	 sed 's|path+file://$(CURDIR)/|path+file:///|' heddle/heddle_bin.cdx.json >dist/heddle.cdx.json && \
	 sed 's|path+file://$(CURDIR)/|path+file:///|' plugins/heddle-cni_bin.cdx.json >dist/heddle-cni.cdx.json && \
	 rm */*_bin.cdx.json; fi

release: build other-machine sbom ## Archives, packages and the container image for x86_64 and aarch64, the dependencies and SHA256SUMS, in dist/release
	cargo xtask release

packages: build # The archive and the packages for this machine, in dist/release.
	cargo xtask packages

test-package: packages ## Packs the programs, then installs and removes them in a bare Debian 12, in each documented way
	@$(AS_ROOT) tests/fresh.sh package

test-systemd: packages ## The packages on machines with systemd: a cluster from installation to removal, and the unit (CASE=name: one case)
	@$(AS_ROOT) tests/fresh.sh systemd
	HEDDLE_SYSTEM="$(CURDIR)/target/fresh/systemd" HEDDLE_RELEASE="$(CURDIR)/dist/release" $(CARGO_TEST) --test systemd -- $(CASE)

image: build ## The container image for Kubernetes, dist/heddle-image.tar (`ctr image import`, `podman load`)
	cargo xtask image

# Most of the time is that of the first build, so the profile has no optimisation. `make fresh` uses that of the tests, which it builds anyway.
DEMO_PROFILE ?= demo

demo: required ## Three virtual nodes, their pods and the packets between them; nothing remains
	cargo build --locked --profile $(DEMO_PROFILE) --no-default-features -p heddle -p heddle-cni -p lab --bin heddle --bin heddle-cni --bin demo
	@$(AS_ROOT) $(OUTPUT)/$(DEMO_PROFILE:dev=debug)/demo

# With a test among the targets, the dependencies have the same features as for `cargo test`.
programs: required # The programs under test, for debugging
	cargo build --locked --workspace --bin heddle --bin heddle-cni --bin run-tests --test structure

SUITES ?=

test: programs
	cargo test --locked --workspace --no-run --message-format json-render-diagnostics $(if $(SUITES),--test suites --test structure) | \
	PATH="$(TOOLS):$$PATH" RUST_LIB_BACKTRACE=1 $(AS_ROOT) $(OUTPUT)/debug/run-tests $(or $(SUITES),--quick)

try: programs ## One test case: T=suite::case
	$(CARGO_TEST) --test suites -- $(T)

# The suites whose cases depend on features that some kernels lack.
KERNEL_SUITES := bridge encryption fast_path links missing_modules network_policy overlay portmap without_ipv6
# A complete run leaves out these cases. They take minutes in an emulated machine, and `make test` runs them on common kernels.
SLOW_CASES := gigabytes differential:: diagnosis:: rules_of_every_proxy_mode tap:: macvlan::add_is_undone macvlan::del_ macvlan::concurrent macvlan::check

# The shipped programs need a third of the time in an emulated processor.
test-kernels: RUNNER = $(AS_ROOT) $(CURDIR)/tests/kernels/boot.sh
test-kernels: build missing ## Suites in virtual machines with Debian's kernels (KERNEL=6.12, SUITES="links", FOCUS=case: only those)
	@KERNEL="$(KERNEL)" tests/kernels/run.sh $(if $(SUITES)$(FOCUS),,--features) env $(SHIPPED) $(CARGO_TEST) --no-fail-fast \
	$(patsubst %,--test %,$(or $(SUITES),$(KERNEL_SUITES))) -- $(or $(FOCUS),$(if $(SUITES),,$(SLOW_CASES:%=--skip %)))

fresh: ## README's first commands in a bare Debian 12 without network; SUITES= runs all tests there
	@$(AS_ROOT) tests/fresh.sh

test-k8s: build missing ## The Kubernetes suite (CASE=name: one case); HEDDLE_K8S_BIN=dir contains the programs of Kubernetes
	$(SHIPPED) HEDDLE_K8S_BIN="$(HEDDLE_K8S_BIN)" $(CARGO_TEST) --test kubernetes -- $(CASE)

conformance: build missing ## The network tests of Kubernetes, with reports in target/conformance (FOCUS=regex: only those; PROXY=nftables)
	$(SHIPPED) HEDDLE_K8S_BIN="$(HEDDLE_K8S_BIN)" HEDDLE_CONFORMANCE="$(or $(FOCUS),1)" $(PROXY:%=HEDDLE_PROXY_MODE=%) \
	$(CARGO_TEST) --test kubernetes -- conformance::network

# A command in a pod can take more than 10 s on a busy machine. The project sets no upper limit for conformance.
policy-conformance: build missing ## The tests of network-policy-api for ClusterNetworkPolicies (requires Go; FOCUS=regex: only those)
	rm -rf $(POLICY_TESTS) && mkdir -p $(POLICY_TESTS)
	module=$$(go mod download -json $(POLICY_API) | sed -n 's/.*"Dir": "\(.*\)".*/\1/p') && \
	cp -r $$module $(POLICY_TESTS)/source && chmod -R u+w $(POLICY_TESTS)/source && cd $(POLICY_TESTS)/source && \
	sed -i 's/\(PokeTimeout: *\)10 /\160 /' conformance/utils/config/timeout.go && \
	go test -c -o ../conformance.test ./conformance && cp config/crd/experimental/policy.*.yaml ../definition.yaml
	rm -rf $(POLICY_TESTS)/source
	$(SHIPPED) HEDDLE_K8S_BIN="$(HEDDLE_K8S_BIN)" HEDDLE_CONFORMANCE="$(FOCUS)" HEDDLE_POLICY_CONFORMANCE=$(POLICY_TESTS) \
	$(CARGO_TEST) --test kubernetes -- conformance::cluster_policies

# Tests that have a long version, and the minutes for each of those that have no end.
SOAK    := crash power_loss faults churn chaos network_policy etcd
MINUTES ?= 10

soak: build missing ## The long versions of the tests in docs/reliability.md, with figures; MINUTES=10 for each endless one
	$(SHIPPED) HEDDLE_SOAK=$(MINUTES) $(CARGO_TEST) --no-fail-fast $(SOAK:%=--test %)

bench: build missing ## Heddle, the reference plugins and the kernel's minimum, into docs/benchmarks (BENCH=pod,chain: only those; BENCH=quick: 3 minutes)
	cargo build --locked --quiet --release -p lab --bin bench
	@$(SHIPPED) $(AS_ROOT) $(OUTPUT)/release/bench

bench-encryption: build missing ## WireGuard with Heddle and with flanneld, in virtual machines with Debian's kernels (KERNEL=6.12: only that)
	cargo build --locked --quiet --release -p lab --bin bench
	@KERNEL="$(KERNEL)" tests/kernels/run.sh env $(SHIPPED) BENCH=encryption $(AS_ROOT) tests/kernels/boot.sh $(OUTPUT)/release/bench

bench-peers: ## The latest reference plugins and flannel, for `make bench` and the migration from flannel (requires Go and a C compiler)
	GOBIN=$(PEERS) go install $(addprefix $(PLUGINS)/plugins/,$(PEER_PLUGINS:%=%@latest))
	go version -m $(PEERS)/bridge | awk '$$1 == "mod" { print $$3 }' > $(PEERS)/VERSION
	rm -rf $(FLANNEL_SOURCE)
	module=$$(go mod download -json $(FLANNEL)@latest | sed -n 's/.*"Dir": "\(.*\)".*/\1/p') && \
	cp -r "$$module" $(FLANNEL_SOURCE) && chmod -R u+w $(FLANNEL_SOURCE) && cd $(FLANNEL_SOURCE) && \
	rm $(FLANNEL_LEFT_OUT)/*.go && echo 'package tencentvpc' > $(FLANNEL_LEFT_OUT)/none.go && \
	go build -ldflags '-s -w' -o $(PEERS)/flanneld . && echo "$${module##*@}" > $(PEERS)/FLANNEL_VERSION && \
	CGO_ENABLED=0 go build -o $(PEERS)/install-conf ./cmd/install_conf && cp Documentation/kube-flannel.yml $(PEERS)
	rm -rf $(FLANNEL_SOURCE)
	GOBIN=$(PEERS) CGO_ENABLED=0 go install $(FLANNEL_PLUGIN)

fast-path: ## The committed object of the fast path's eBPF programs (requires clang and llvm 14, libbpf-dev)
	clang -O2 -g -fno-strict-aliasing -ffile-prefix-map=$(CURDIR)=. -target bpf -Wall -I/usr/include/$(shell uname -m)-linux-gnu -c $(FAST_PATH).c -o $(FAST_PATH_OBJECT)
	llvm-strip -g --remove-section=.BTF.ext $(FAST_PATH_OBJECT)

lint: ## What a change must pass besides the tests
	cargo fmt --all --check
	cargo clippy --locked --workspace --all-targets -- -D warnings
	cargo metadata --locked --format-version 1 --manifest-path fuzz/Cargo.toml >/dev/null # If it fails: run it without --locked
	@if clang --version 2>/dev/null | grep -q 'version 14'; then \
	 $(MAKE) fast-path FAST_PATH_OBJECT=$(OUTPUT)/fast_path.o && cmp $(OUTPUT)/fast_path.o $(FAST_PATH).o; \
	 else echo "skipped: clang 14 is not installed: the object of the fast path is not compared with its source"; fi
	@if command -v cargo-deny >/dev/null; then cargo deny check bans licenses sources; \
	 else echo "skipped: cargo-deny is not installed (cargo install cargo-deny): dependencies are not checked"; fi

required: # Checks everything that a build requires before it starts.
	$(eval rust := $(shell command -v cargo >/dev/null || echo Rust))
	$(eval packages := $(call absent,$(REQUIRED) $(if $(rust),curl:curl /etc/ssl/certs/ca-certificates.crt:ca-certificates)))
	@$(if $(packages)$(rust),echo 'not installed: $(strip $(packages) $(rust)): run `$(if $(packages),apt-get install -y $(packages))$(if \
	  $(rust),$(if $(packages), && )curl -sSf $(RUSTUP) | sh -s -- -y && . ~/.cargo/env)`'; exit 1,:)

missing: # Names the optional parts that are not installed.
	$(eval packages := $(call absent,$(OPTIONAL)))
	@$(if $(packages),echo 'not installed: $(packages): the tests that use them are skipped (`make deps` installs them)',:)

deps: ## Everything that the tests can use: Debian's packages, cnitool and Helm
	$(eval packages := $(call absent,$(OPTIONAL)))
	$(if $(packages),$(AS_ROOT) apt-get update -qq && $(AS_ROOT) apt-get install -y --no-install-recommends $(packages))
	@GOBIN=$(TOOLS) go install $(CNITOOL) || echo "cnitool is not installed, which requires Go: its tests are skipped"
	@command -v $(TOOLS)/helm >/dev/null || \
	 { micromamba create -qy -p $(TOOLS)/conda -c conda-forge 'kubernetes-helm<4' && ln -s conda/bin/helm $(TOOLS)/helm; } || \
	 GOBIN=$(TOOLS) go install $(HELM) || echo "helm is not installed, which requires micromamba or Go: its tests are skipped"

install: build ## Installs the plugins for the container runtimes of this machine (see install.sh --help)
	$(AS_ROOT) ./install.sh

clean:
	cargo clean
	rm -rf dist
