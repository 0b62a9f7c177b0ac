# The programs that builds and tests need.
.PHONY: rust compiler test-deps deps reference-plugins tailscale

# Programs or files, each with its Debian package: for a build, for `make test`, and for all other tests.
COMPILER := cc:gcc /usr/include/stdio.h:libc6-dev
FOR_TEST := ip:iproute2 nft:nftables iptables:iptables conntrack:conntrack socat:socat sysctl:procps strace:strace busybox:busybox-static \
            /usr/lib/cni/bridge:containernetworking-plugins dbus-daemon:dbus-daemon openssl:openssl \
            /etc/ssl/certs/ca-certificates.crt:ca-certificates
RUNTIME  := containerd:containerd runc:runc etcd:etcd-server
FOR_ALL  := $(RUNTIME) podman:podman dockerd:docker.io etcdctl:etcd-client chromium:chromium prometheus:prometheus bird:bird2 \
            /usr/lib/frr/bgpd:frr gobgpd:gobgpd valgrind:valgrind dnsmasq:dnsmasq-base \
            git:git curl:curl dig:bind9-dnsutils musl-gcc:musl-tools nc:netcat-openbsd ipset:ipset ipvsadm:ipvsadm ethtool:ethtool tshark:tshark \
            /usr/share/doc/libsystemd-shared:libsystemd-shared
# Debian 12 has Docker 20.10. These programs also run there.
CURRENT_DOCKER := scripts/unpack-programs.sh $(TOOLS)/with-current-docker sid docker.io docker-cli containerd
# They need the libraries of their suite, also its C library.
CURRENT_NFTABLES := nftables iptables libnftables1 libnftnl11 libmnl0 libxtables12 libc6 libgmp10 libjansson4 libedit2 libtinfo6 libbsd0 libmd0
CNITOOL := github.com/containernetworking/cni/cnitool@v1.3.0
PLUGINS := github.com/containernetworking/plugins
# The release with which the suite `parity` and the benchmark compare Heddle's plugins.
PLUGINS_VERSION := v1.10.0
# Not in TOOLS, which is on the PATH of the tests: the reference's `bridge` would hide iproute2's.
PEERS := $(TOOLS)/reference
# The tags leave out everything that would contact other machines.
TAILSCALE_VERSION := v1.102.5
TAILSCALE_TAGS := $(addprefix ts_omit_,cloud aws kube captiveportal clientupdate portmapper debugportmapper logtail netlog systray webclient \
                  drive tpm flashappliance identityfederation oauthkey)

rust:
	@test "$$(uname -s)" = Linux || { echo "Heddle needs Linux, and this is $$(uname -s): use a virtual machine with Linux" >&2; exit 1; }
	@command -v cargo >/dev/null || { echo 'not installed: Rust: see https://rustup.rs' >&2; exit 1; }

# At its first call, rustup installs the toolchain. It has no lock, so this must precede parallel builds.
compiler: rust
	@scripts/require.sh $(COMPILER)
	@cargo --version >/dev/null || rustup toolchain install

test-deps:
	@scripts/require.sh --optional $(COMPILER) $(FOR_TEST)

deps: ## The programs for `make test-all`: Debian's packages, cnitool, the reference plugins, Helm, kubectl, Nomad, podman 5, the current Docker and systemd-resolved
	@scripts/require.sh --optional $(COMPILER) $(FOR_TEST) $(FOR_ALL)
	@test -x $(TOOLS)/cnitool || GOBIN=$(TOOLS) go install $(CNITOOL) || echo "cnitool is not installed, which requires Go: its tests are skipped"
	@$(MAKE) --no-print-directory reference-plugins || echo "the current reference plugins are not installed, which requires Go: their tests are skipped"
	@scripts/conda-forge.sh $(TOOLS) kubernetes-helm kubernetes-client || echo "helm or kubectl is not installed: their tests are skipped"
	@scripts/conda-forge.sh $(TOOLS) nomad docker-compose || echo "nomad or Compose is not installed: their tests are skipped"
	@scripts/conda-forge.sh $(TOOLS)/podman5/bin libseccomp netavark podman || echo "podman 5 is not installed: its tests are skipped"
	@$(CURRENT_DOCKER) || echo "the current Docker is not installed: its tests are skipped"
	@scripts/unpack-programs.sh $(TOOLS)/with-current-nftables sid $(CURRENT_NFTABLES) || echo "the current nftables is not installed: its tests are skipped"
	@scripts/unpack-programs.sh $(TOOLS)/with-resolved bookworm systemd-resolved libsystemd-shared || echo "systemd-resolved is not installed: its tests are skipped"

reference-plugins:
	@grep -qsxF $(PLUGINS_VERSION) $(PEERS)/VERSION && test -x $(PEERS)/dhcp || { \
	 GOBIN=$(PEERS) go install $(foreach group,ipam main meta,$(PLUGINS)/plugins/$(group)/...@$(PLUGINS_VERSION)) && echo $(PLUGINS_VERSION) > $(PEERS)/VERSION; }

tailscale:
	@grep -qsxF $(TAILSCALE_VERSION) $(TOOLS)/tailscale.version || { \
	 GOBIN=$(TOOLS) CGO_ENABLED=0 go install -tags '$(TAILSCALE_TAGS)' $(patsubst %,tailscale.com/cmd/%@$(TAILSCALE_VERSION),tailscale tailscaled testcontrol) && \
	 echo $(TAILSCALE_VERSION) > $(TOOLS)/tailscale.version; }
