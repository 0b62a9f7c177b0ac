# Heddle's everyday commands. `make demo` and `make test` require root (or sudo) to create namespaces.
.DEFAULT_GOAL := build
.PHONY: build portability demo programs test test-changed test-selected test-all test-part test-docs try fresh test-package test-systemd \
        test-runtimes test-firewalls runtime-deps test-kernels test-relays test-lacking kubernetes test-k8s test-k8s-kernel conformance policy-conformance soak bench bench-peers \
        fast-path lint compiler test-deps deps lint-deps machine-deps kernel-deps kubernetes-deps previous-release older-release oldest-release previous-dist cargo-install install clean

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
# The daemon is always position independent. See docs/develop/decisions/0015-fixed-load-address.md.
PIE     ?=
# The C code of the TLS library uses no C library, so it needs no compiler for musl.
export CC_$(subst -,_,$(MUSL)) ?= cc
# The kubectl plugin also runs on these systems.
PLUGIN_TARGETS := aarch64-apple-darwin x86_64-pc-windows-gnu
# The link-time optimisation of heddle-cni needs the bitcode of its crates. Panics abort, so nothing unwinds the stack. With full RELRO, rustc
# would call each function of another crate through a relocated pointer; the linker's `-z now` gives the same protection without that.
LINUX_FLAGS := -C embed-bitcode=yes -C force-unwind-tables=no -C relro-level=partial -C link-arg=-Wl,-z,now $(if $(PIE),--cfg position_independent)
# Paths of the build machine do not become part of the programs: the same commit results in the same bytes.
BUILD_FLAGS = $(RUSTFLAGS) $(STATIC) $(if $(findstring linux,$(TARGET)),$(LINUX_FLAGS)) \
              --remap-path-prefix=$(CURDIR)=. --remap-path-prefix=$(or $(CARGO_HOME),$(HOME)/.cargo)=cargo
# Huge pages save rustc most of its page faults.
export MALLOC_CONF ?= thp:always,metadata_thp:always
# The same commit gets the same random inputs from proptest. The step `properties` of .ci/weekly tries others.
export PROPTEST_RNG_SEED ?= 1
OUTPUT   = $(or $(CARGO_TARGET_DIR),target)
AS_ROOT := $(if $(filter 0,$(shell id -u)),,sudo -E)
TOOLS   := $(CURDIR)/target/tools
# sudo replaces the PATH, so the script gets it from another variable.
export HEDDLE_PATH := $(TOOLS):$(PATH):/usr/local/bin:/usr/sbin:/sbin
WITH_TOOLS := $(CURDIR)/scripts/with-tools.sh
FAST_PATH := overlay-daemon/bpf/fast_path
FAST_PATH_OBJECT ?= $(FAST_PATH).o
SEND_FRAME := overlay-daemon/bpf/send_frame
SEND_FRAME_OBJECT ?= $(SEND_FRAME).o
# With `--workspace`, all commands use the same features of the dependencies, which are then compiled once.
# The tests find the programs that cargo builds for debugging; these variables select the shipped ones.
SHIPPED := HEDDLE_CNI="$(CURDIR)/dist/heddle-cni" HEDDLE="$(CURDIR)/dist/heddle"
PACKAGES := HEDDLE_RELEASE="$(CURDIR)/dist/release"
CARGO_TEST = cargo --config 'target.$(HOST).runner="$(RUNNER)"' test --locked --workspace
RUNNER   = $(AS_ROOT) $(WITH_TOOLS)
SUITE_TARGETS := --test suites --test in_process --test structure
# Optimisation pays only for the long simulations.
FOR_SIMULATIONS := --config profile.dev.package.gossip.opt-level=1 --config profile.dev.package.names.opt-level=2
# Arguments: what to build, what to run, and further variables.
run_tests = cargo test --locked --workspace --no-run --message-format json-render-diagnostics $(1) | \
            $(AS_ROOT) $(WITH_TOOLS) $(OF_RELEASES) $(3) $(OUTPUT)/debug/run-tests $(2)
PREVIOUS := 0b3aa207
# The programs of a release never change, so several checkouts can share this directory.
RELEASES ?= $(TOOLS)
OF_RELEASES = HEDDLE_RELEASES="$(RELEASES)"
# For the cases that take longer than the usual limit.
LONG    := HEDDLE_TIME_LIMIT=86400
# Debian 12 has Docker 20.10. These programs also run there.
CURRENT_DOCKER := scripts/unpack-programs.sh $(TOOLS)/with-current-docker sid docker.io docker-cli containerd
# They need the libraries of their suite, also its C library.
CURRENT_NFTABLES := nftables iptables libnftables1 libnftnl11 libmnl0 libxtables12 libc6 libgmp10 libjansson4 libedit2 libtinfo6 libbsd0 libmd0
CNITOOL := github.com/containernetworking/cni/cnitool@v1.3.0
# Not in TOOLS, which is on the PATH of the tests: the reference's `bridge` would hide that of iproute2.
PEERS   := $(TOOLS)/reference
PLUGINS := github.com/containernetworking/plugins
POLICY_API := sigs.k8s.io/network-policy-api@v0.3.1
POLICY_TESTS := $(TOOLS)/network-policy-api
PEER_PLUGINS := main/bridge main/loopback ipam/host-local meta/portmap meta/bandwidth meta/firewall
# A fixed version, because a new release can require a newer Go than the machine has.
FLANNEL := github.com/flannel-io/flannel@v0.28.11
FLANNEL_SOURCE := $(PEERS)/flannel-source
# The last version of the plugin in the repository of the reference plugins.
FLANNEL_PLUGIN := $(PLUGINS)/plugins/meta/flannel@v0.9.1
# This backend uses a module that is not available everywhere, and it is not measured.
FLANNEL_LEFT_OUT := pkg/backend/tencentvpc

# Programs or files, each with its Debian package: for a build, for `make test`, and for all other tests.
COMPILER := cc:gcc /usr/include/stdio.h:libc6-dev
FOR_TEST := ip:iproute2 nft:nftables iptables:iptables conntrack:conntrack sysctl:procps strace:strace busybox:busybox-static \
            /usr/lib/cni/bridge:containernetworking-plugins dbus-daemon:dbus-daemon openssl:openssl git:git \
            /etc/ssl/certs/ca-certificates.crt:ca-certificates
RUNTIME  := containerd:containerd runc:runc etcd:etcd-server
FOR_ALL  := $(RUNTIME) podman:podman dockerd:docker.io etcdctl:etcd-client chromium:chromium prometheus:prometheus bird:bird2 \
            /usr/lib/frr/bgpd:frr gobgpd:gobgpd valgrind:valgrind dnsmasq:dnsmasq-base \
            curl:curl dig:bind9-dnsutils musl-gcc:musl-tools nc:netcat-openbsd ipset:ipset ipvsadm:ipvsadm ethtool:ethtool tshark:tshark \
            /usr/share/doc/libsystemd-shared:libsystemd-shared
FOR_LINT := clang:clang llvm-strip:llvm /usr/include/bpf/bpf_helpers.h:libbpf-dev shellcheck:shellcheck

build: compiler ## The static programs, in dist/
	RUSTFLAGS="$(BUILD_FLAGS)" NEXT_WRAPPER="$(RUSTC_WRAPPER)" RUSTC_WRAPPER="$(CURDIR)/scripts/rustc-dist.sh" \
	cargo build --locked --profile dist --target $(TARGET) -p heddle -p heddle-cni
	install -C -D -t $(DIST) $(OUTPUT)/$(TARGET)/dist/heddle-cni $(OUTPUT)/$(TARGET)/dist/heddle
	@stat -c '%n: %s bytes, for $(TARGET)' $(DIST)/heddle-cni $(DIST)/heddle

include packaging/release.mk
include packaging/site/site.mk

# A check links nothing, so `true` stands for the C compilers of these systems, which the TLS library would need.
portability: compiler ## The plugin compiles for macOS and Windows
	@for target in $(PLUGIN_TARGETS); do \
	 if rustup target list --installed 2>/dev/null | grep -qx $$target || rustup target add $$target >/dev/null 2>&1; then \
	 TARGET_CC=true TARGET_AR=true cargo check --locked --target $$target -p kubectl-heddle || exit 1; \
	 else echo "skipped: compiling for $$target: its standard library cannot be installed"; fi; done

test-package: machine-deps packages cargo-install ## Packs the programs, then installs and removes them in a bare Debian 12, in each documented way
	@$(AS_ROOT) tests/fresh.sh package

test-systemd: machine-deps programs packages ## The packages on machines with systemd: a cluster from installation to removal, and the unit (CASE=name: one case)
	@scripts/require.sh bird:bird2
	@$(AS_ROOT) tests/fresh.sh systemd
	@$(call run_tests,,$(if $(CASE),systemd::$(CASE),--part systemd),HEDDLE_SYSTEM="$(CURDIR)/target/fresh/systemd" $(PACKAGES) RUST_TEST_THREADS=4)

runtime-deps: machine-deps # The container runtimes of the machines with systemd.
	@scripts/conda-forge.sh $(TOOLS) nomad docker-compose traefik
	@scripts/require.sh $(RUNTIME) dockerd:docker.io /usr/lib/postgresql/15/bin/postgres:postgresql-15
	@scripts/unpack-deb.sh $(TOOLS) nginx /usr/sbin/nginx
	@$(CURRENT_DOCKER)
	@scripts/conda-forge.sh $(TOOLS)/podman5/bin libseccomp netavark podman

test-runtimes: runtime-deps programs packages ## Three machines with systemd: containers of Docker, Compose, podman 5 and Nomad reach each other by name
	@$(AS_ROOT) tests/fresh.sh runtimes
	@$(call run_tests,,--part runtimes,HEDDLE_RUNTIMES="$(CURDIR)/target/fresh/runtimes" HEDDLE_COMPOSE="$(CURDIR)/target/fresh/compose" $(PACKAGES) $(SHIPPED))

test-firewalls: runtime-deps programs packages ## Machines with ufw, firewalld and nftables.service, beside twins without Heddle
	@scripts/unpack-programs.sh $(TOOLS)/with-quadlet trixie podman
	@$(AS_ROOT) tests/fresh.sh firewalls
	@$(call run_tests,,--part firewalls,HEDDLE_FIREWALLS="$(CURDIR)/target/fresh/firewalls" $(PACKAGES))

demo: programs ## Three virtual nodes, their pods and the packets between them; nothing remains
	@$(AS_ROOT) $(OUTPUT)/debug/demo

# With a test among the targets, the dependencies have the same features as for `cargo test`.
programs: compiler # The programs under test, for debugging
	cargo build --locked --workspace --bin heddle --bin heddle-cni --bin demo --bin run-tests --test structure

# Suites or cases of the lab, for example `make test SUITES="bridge portmap::traffic"`.
SUITES ?=

test: test-deps programs ## The tests of all crates except for those in tests/slow.txt (SUITES="bridge portmap": only those)
	@$(if $(SUITES),$(call run_tests,$(SUITE_TARGETS),$(SUITES)),$(call run_tests,,--quick))

test-changed: compiler ## What the changes since BASE need, by tests/changes.toml (BASE=revision; PLAN=1: only print it; STEPS=no: without the steps in .ci)
	@cargo build --locked --quiet --workspace --bin test-changed --test structure
	@$(OUTPUT)/debug/test-changed $(BASE:%=--base %) $(if $(PLAN),--plan) $(STEPS:%=--steps %)

test-selected: test-deps programs # For test-changed: the unit tests of the crates in the folders CRATES, and the cases of SUITES that need no step.
	@$(call run_tests,$(if $(CRATES),,$(SUITE_TARGETS)),--affected $(CRATES) -- $(SUITES))

# After `make test`, `make test-all -o test` runs the rest.
test-all: test test-docs programs deps build previous-release older-release oldest-release ## The same, then the examples in the documentation and the slow tests
	@$(call run_tests,$(FOR_SIMULATIONS),--slow)

test-part: programs ## One part of tests/slow.txt (PART=name). It prepares nothing else: the steps in .ci do
	@$(call run_tests,$(if $(filter long,$(PART)),$(FOR_SIMULATIONS)),--part $(PART))

test-docs: compiler # The examples in the documentation of the crates.
	cargo test --locked --workspace --doc --quiet

try: test-deps programs ## Cases of the lab, with their output: T=suite::case
	@test -n "$(T)" || { echo 'usage: make try T=suite::case, for example T=lab::isolation::files_of_a_node_are_private'; exit 2; }
	$(OF_RELEASES) $(CARGO_TEST) $(if $(filter structure%,$(T)),--test structure -- $(subst ::,,$(T:structure%=%)),--test suites -- $(T))

previous-release: programs-of-$(PREVIOUS)
older-release: programs-of-4c1992c0 programs-of-8ead46c2
oldest-release: programs-of-322f57a

programs-of-%: compiler
	@scripts/build-release.sh $* $(RELEASES)/$*/bin

# Without optimisation, so that most dependencies are already built.
cargo-install: compiler # The programs of the last commit, as `cargo install` builds them for a user.
	CARGO_BUILD_BUILD_DIR=$(OUTPUT) cargo install --locked --git file://$(CURDIR) --rev $$(git rev-parse HEAD) heddle heddle-cni \
	--debug --root $(TOOLS)/user/.cargo --target-dir $(TOOLS)/cargo

# The suites whose cases depend on features that some kernels lack.
KERNEL_SUITES := bridge doctor encryption fast_path flows join links missing_modules multicast network_policy networks overlay portmap trace without_ipv6
# A complete run leaves out these cases. They take minutes in an emulated machine, and common kernels have their features.
SLOW_CASES := random_hosts:: gigabytes differential:: diagnosis:: rules_of_every_proxy_mode tap:: macvlan::add_is_undone macvlan::del_ macvlan::concurrent macvlan::check

# The shipped programs need a third of the time in an emulated processor.
test-kernels: RUNNER = $(AS_ROOT) $(CURDIR)/tests/kernels/boot.sh
test-kernels: kernel-deps build test-deps ## Suites in virtual machines with Debian's kernels (KERNEL=6.12, SUITES="links", FOCUS=case: only those; SKIP=case: not those)
	@KERNEL="$(KERNEL)" SUITES="$(or $(SUITES),$(KERNEL_SUITES))" FOCUS="$(FOCUS)" tests/kernels/run.sh $(if $(SUITES)$(FOCUS),,--features) \
	$(WITH_TOOLS) $(SHIPPED) $(OF_RELEASES) $(CARGO_TEST) --test suites -- $(if $(SUITES)$(FOCUS),,$(SLOW_CASES:%=--skip %)) $(SKIP:%=--skip %)

test-relays: machine-deps packages previous-release older-release ## Hosts behind NAT on Linux 6.12: the suite `relays`, and the package behind each pair of routers
	@$(AS_ROOT) tests/fresh.sh systemd
	HEDDLE_SYSTEM="$(CURDIR)/target/fresh/systemd" $(PACKAGES) $(LONG) $(MAKE) test-kernels KERNEL=$(or $(KERNEL),6.12) SUITES="relays systemd::nat::"

test-lacking: test-deps programs ## The cases for which this machine's kernel lacks a feature, and which `make test-kernels` leaves out, on Linux 6.12
	@lacking=$$(HEDDLE_LACKING=1 $(CARGO_TEST) --quiet --test suites -- --list) && lacking=$$(echo "$$lacking" | sed -n 's/: test$$//p') && \
	 cases=$$({ echo "$$lacking" | grep -v $(KERNEL_SUITES:%=-e ^%::) -e ^relays:: -e ^systemd::; echo "$$lacking" | grep $(SLOW_CASES:%=-e %); } | sort -u | xargs) && \
	 if [ -n "$$cases" ]; then $(MAKE) test-kernels KERNEL=$(or $(KERNEL),6.12) SUITES="$$cases"; \
	 else echo "nothing to run: test-kernels and test-relays have all $$(echo "$$lacking" | grep -c .) cases that this kernel cannot run"; fi

fresh: machine-deps ## README's first commands in a bare Debian 12; SUITES= runs all of `make test` there
	@$(AS_ROOT) tests/fresh.sh

# The directory with the programs of Kubernetes, etcd and the container runtime.
K8S_BIN = $(or $(HEDDLE_K8S_BIN),$(TOOLS)/kubernetes)

kubernetes: build test-deps kubernetes-deps

kubernetes-deps: # Unless HEDDLE_K8S_BIN is set: Kubernetes and CoreDNS from conda-forge, the rest from Debian.
ifndef HEDDLE_K8S_BIN
	@scripts/require.sh $(RUNTIME)
	@scripts/conda-forge.sh $(K8S_BIN) kubernetes-server kubernetes-node kubernetes-client coredns
	@for name in containerd containerd-shim-runc-v2 ctr runc etcd; do ln -sf "$$($(WITH_TOOLS) which $$name)" $(K8S_BIN); done
endif
	@scripts/conda-forge.sh $(TOOLS) kubernetes-helm || true

test-k8s: kubernetes ## The Kubernetes suite (CASE=name: one group or case; HEDDLE_K8S_BIN=dir: with these programs of Kubernetes)
	$(SHIPPED) HEDDLE_K8S_BIN="$(K8S_BIN)" $(CARGO_TEST) --test kubernetes -- $(CASE)

test-k8s-kernel: RUNNER = $(AS_ROOT) $(CURDIR)/tests/kernels/boot.sh
test-k8s-kernel: kernel-deps kubernetes ## The same in a virtual machine with 8 GB and a kernel of Debian (KERNEL=6.1)
	@KERNEL="$(KERNEL)" SUITES= tests/kernels/run.sh \
	$(WITH_TOOLS) $(SHIPPED) $(LONG) HEDDLE_MEMORY=8G HEDDLE_K8S_BIN="$(K8S_BIN)" $(CARGO_TEST) --test kubernetes -- $(CASE)

conformance: kubernetes ## The network tests of Kubernetes, with reports in target/conformance (FOCUS=regex: only those; PROXY=nftables or none)
	$(SHIPPED) $(LONG) HEDDLE_K8S_BIN="$(K8S_BIN)" HEDDLE_CONFORMANCE="$(or $(FOCUS),1)" $(PROXY:%=HEDDLE_PROXY_MODE=%) \
	$(CARGO_TEST) --test kubernetes -- upstream

# A command in a pod can take more than 10 s on a busy machine. The project sets no upper limit for conformance.
policy-conformance: kubernetes ## The tests of network-policy-api for ClusterNetworkPolicies (requires Go; FOCUS=regex: only those)
	rm -rf $(POLICY_TESTS) && mkdir -p $(POLICY_TESTS)
	module=$$(go mod download -json $(POLICY_API) | sed -n 's/.*"Dir": "\(.*\)".*/\1/p') && \
	cp -r $$module $(POLICY_TESTS)/source && chmod -R u+w $(POLICY_TESTS)/source && cd $(POLICY_TESTS)/source && \
	sed -i 's/\(PokeTimeout: *\)10 /\160 /' conformance/utils/config/timeout.go && \
	go test -c -o ../conformance.test ./conformance && cp config/crd/experimental/policy.*.yaml ../definition.yaml
	rm -rf $(POLICY_TESTS)/source
	$(SHIPPED) $(LONG) HEDDLE_K8S_BIN="$(K8S_BIN)" HEDDLE_CONFORMANCE="$(FOCUS)" HEDDLE_POLICY_CONFORMANCE=$(POLICY_TESTS) \
	$(CARGO_TEST) --test kubernetes -- upstream_policies

# Tests that have a long version, and the minutes for each of those that have no end.
SOAK    := plugins::crash:: plugins::power_loss:: plugins::faults:: plugins::churn:: chaos network_policy flows::command:: etcd
MINUTES ?= 10

soak: build deps ## The long versions of the tests in docs/develop/reliability.md, with figures; MINUTES=10 for each endless one
	HEDDLE_SOAK=$(MINUTES) cargo test --locked --workspace $(FOR_SIMULATIONS) --test simulation -- --nocapture
	status=0; for suite in $(SOAK); do $(SHIPPED) $(LONG) HEDDLE_SOAK=$(MINUTES) $(CARGO_TEST) --test suites -- $$suite || status=1; done; \
	$(LONG) HEDDLE_SOAK=$(MINUTES) $(CARGO_TEST) --test in_process -- etcd || status=1; \
	exit $$status

# The optimised programs of the previous release, built as it was shipped.
BEFORE_DIST = $(TOOLS)/$(PREVIOUS)/dist
previous-dist: compiler
	@test -x $(BEFORE_DIST)/heddle-cni || { source=$$(mktemp -d) && git archive $(PREVIOUS) | tar -x -C $$source && \
	 env -u CARGO_TARGET_DIR $(MAKE) -C $$source build && install -D -t $(BEFORE_DIST) $$source/dist/heddle $$source/dist/heddle-cni && rm -rf $$source; }

# The benchmark starts its virtual machines itself, as root. The user must own the directory of their kernels, for `make test-kernels`.
bench: kubernetes previous-dist ## Heddle beside its peers, into docs/develop/benchmarks (BENCH=pod,chain: prints only those, and with KEEP=1 stores them; BENCH=quick: 3 minutes)
	-@scripts/unpack-deb.sh $(TOOLS) aardvark-dns /usr/lib/podman/aardvark-dns
	-@$(CURRENT_DOCKER)
	-@$(MAKE) --no-print-directory kernel-deps
	@mkdir -p target/kernels
	cargo build --locked --quiet --release -p bench --features program
	@$(SHIPPED) HEDDLE_BEFORE="$(BEFORE_DIST)" HEDDLE_K8S_BIN="$(K8S_BIN)" $(AS_ROOT) $(WITH_TOOLS) RUST_LIB_BACKTRACE=0 $(OUTPUT)/release/bench

bench-peers: ## The latest reference plugins, and flannel, for `make bench` and the migration from flannel (requires Go and a C compiler)
	GOBIN=$(PEERS) go install $(addprefix $(PLUGINS)/plugins/,$(PEER_PLUGINS:%=%@latest))
	go version -m $(PEERS)/bridge | awk '$$1 == "mod" { print $$3 }' > $(PEERS)/VERSION
	rm -rf $(FLANNEL_SOURCE)
	module=$$(go mod download -json $(FLANNEL) | sed -n 's/.*"Dir": "\(.*\)".*/\1/p') && \
	cp -r "$$module" $(FLANNEL_SOURCE) && chmod -R u+w $(FLANNEL_SOURCE) && cd $(FLANNEL_SOURCE) && \
	rm $(FLANNEL_LEFT_OUT)/*.go && echo 'package tencentvpc' > $(FLANNEL_LEFT_OUT)/none.go && \
	go build -ldflags '-s -w' -o $(PEERS)/flanneld . && echo "$${module##*@}" > $(PEERS)/FLANNEL_VERSION && \
	CGO_ENABLED=0 go build -o $(PEERS)/install-conf ./cmd/install_conf && cp Documentation/kube-flannel.yml $(PEERS)
	rm -rf $(FLANNEL_SOURCE)
	GOBIN=$(PEERS) CGO_ENABLED=0 go install $(FLANNEL_PLUGIN)

fast-path: ## The committed objects of the eBPF programs (requires clang and llvm 14, libbpf-dev)
	clang -O2 -g -fno-strict-aliasing -ffile-prefix-map=$(CURDIR)=. -target bpf -Wall -I/usr/include/$(shell uname -m)-linux-gnu -c $(FAST_PATH).c -o $(FAST_PATH_OBJECT)
	llvm-strip -g --remove-section=.BTF.ext $(FAST_PATH_OBJECT)
	clang -O2 -target bpf -Wall -I/usr/include/$(shell uname -m)-linux-gnu -c $(SEND_FRAME).c -o $(SEND_FRAME_OBJECT)

# The fuzz targets are only checked, so libFuzzer is not compiled.
lint: compiler ## What a change must pass besides the tests; `make lint-deps` installs the programs for all steps
	cargo fmt --all --check
	CUSTOM_LIBFUZZER_PATH=/dev/null cargo clippy --locked --workspace --all-targets --all-features -- -D warnings
	@crates=$$(cargo tree --locked $(PLUGIN_TARGETS:%=--target %) -p kubectl-heddle -e normal --prefix none) && \
	 if echo "$$crates" | grep -E '^(aya|cni|model|netlink|procfs)'; then echo "the kubectl plugin depends on these crates for Linux"; exit 1; fi
	@if clang --version 2>/dev/null | grep -q 'version 14'; then \
	 $(MAKE) fast-path FAST_PATH_OBJECT=$(OUTPUT)/fast_path.o SEND_FRAME_OBJECT=$(OUTPUT)/send_frame.o && \
	 cmp $(OUTPUT)/fast_path.o $(FAST_PATH).o && cmp $(OUTPUT)/send_frame.o $(SEND_FRAME).o; \
	 else echo "skipped: the comparison of the fast path's object with its source: clang 14 is not installed"; fi
	@if $(WITH_TOOLS) which cargo-deny >/dev/null; then $(WITH_TOOLS) cargo deny --log-level error check bans licenses sources; \
	 else echo "skipped: the check of the dependencies: cargo-deny is not installed"; fi
	@if command -v shellcheck >/dev/null; then git grep --untracked -lE '^#!.*/(env )?(ba)?sh' -- ':!*.rs' ':!*.md' | xargs shellcheck --severity warning; \
	 else echo "skipped: the check of the shell scripts: shellcheck is not installed"; fi

compiler:
	@command -v cargo >/dev/null || { echo 'not installed: Rust: see https://rustup.rs' >&2; exit 1; }
	@scripts/require.sh $(COMPILER)

test-deps:
	@scripts/require.sh --optional $(COMPILER) $(FOR_TEST)

deps: ## The programs for `make test-all`: Debian's packages, cnitool, Helm, kubectl, Nomad, podman 5, the current Docker and systemd-resolved
	@scripts/require.sh --optional $(COMPILER) $(FOR_TEST) $(FOR_ALL)
	@test -x $(TOOLS)/cnitool || GOBIN=$(TOOLS) go install $(CNITOOL) || echo "cnitool is not installed, which requires Go: its tests are skipped"
	@scripts/conda-forge.sh $(TOOLS) kubernetes-helm kubernetes-client || echo "helm or kubectl is not installed: their tests are skipped"
	@scripts/conda-forge.sh $(TOOLS) nomad docker-compose || echo "nomad or Compose is not installed: their tests are skipped"
	@scripts/conda-forge.sh $(TOOLS)/podman5/bin libseccomp netavark podman || echo "podman 5 is not installed: its tests are skipped"
	@$(CURRENT_DOCKER) || echo "the current Docker is not installed: its tests are skipped"
	@scripts/unpack-programs.sh $(TOOLS)/with-current-nftables sid $(CURRENT_NFTABLES) || echo "the current nftables is not installed: its tests are skipped"
	@scripts/unpack-programs.sh $(TOOLS)/with-resolved bookworm systemd-resolved libsystemd-shared || echo "systemd-resolved is not installed: its tests are skipped"

machine-deps: # For the tests in a new Debian.
	@scripts/require.sh debootstrap:debootstrap ip:iproute2 nft:nftables unshare:util-linux git:git rpmbuild:rpm

kernel-deps: # For the tests in virtual machines.
	@scripts/require.sh qemu-system-x86_64:qemu-system-x86 busybox:busybox-static depmod:kmod

lint-deps: ## The programs for `make lint`
	@scripts/require.sh $(FOR_LINT)
	@scripts/conda-forge.sh $(TOOLS) cargo-deny

install: build ## Installs the plugins for the container runtimes of this machine (see install.sh --help)
	$(AS_ROOT) ./install.sh

clean:
	cargo clean
	rm -rf dist
