# The tests in a new Debian, and on machines that boot one with systemd.
.PHONY: fresh fresh-sid test-package test-systemd runtime-deps test-runtimes test-provision firewall-system test-firewalls cargo-install machine-deps

# Root has another home directory.
export CARGO_HOME ?= $(HOME)/.cargo
export RUSTUP_HOME ?= $(HOME)/.rustup
PACKAGES := HEDDLE_RELEASE="$(CURDIR)/dist/release"

fresh: machine-deps compiler ## README's first commands in a bare Debian 12; SUITES= runs all of `make test` there
	cargo fetch --locked
	@$(AS_ROOT) tests/visitor.sh bookworm

fresh-sid: machine-deps compiler ## The same and `cargo test`, as an ordinary user of a bare Debian sid with sudo-rs
	cargo fetch --locked
	@$(AS_ROOT) tests/visitor.sh sid

test-package: machine-deps packages cargo-install ## Packs the programs, then installs and removes them in a bare Debian 12, in each documented way
	@$(AS_ROOT) tests/fresh.sh package

test-systemd: machine-deps programs packages ## The packages on machines with systemd: a cluster from installation to removal, and the unit (CASE=name: one case)
	@scripts/require.sh bird:bird2
	@$(AS_ROOT) tests/fresh.sh systemd
	HEDDLE_SYSTEM="$(CURDIR)/target/fresh/systemd" $(PACKAGES) RUST_TEST_THREADS=4 \
	$(if $(CASE),HEDDLE_SUITES=systemd::$(CASE) $(LAB_TEST),$(call run_part,systemd))

runtime-deps: machine-deps # The container runtimes of the machines with systemd.
	@scripts/conda-forge.sh $(TOOLS) nomad docker-compose traefik coredns
	@scripts/require.sh $(RUNTIME) dockerd:docker.io /usr/lib/postgresql/15/bin/postgres:postgresql-15
	@scripts/unpack-deb.sh $(TOOLS) nginx /usr/sbin/nginx
	@$(CURRENT_DOCKER)
	@scripts/conda-forge.sh $(TOOLS)/podman5/bin libseccomp netavark podman

test-runtimes: runtime-deps tailscale programs packages previous-release ## Three machines with systemd: containers of Docker, Compose, podman 5 and Nomad reach each other by name
	@scripts/require.sh socat:socat
	@$(AS_ROOT) tests/fresh.sh examples
	HEDDLE_RUNTIMES="$(CURDIR)/target/fresh/runtimes" HEDDLE_COMPOSE="$(CURDIR)/target/fresh/compose" \
	HEDDLE_EXAMPLES="$(CURDIR)/target/fresh/examples" $(PACKAGES) $(SHIPPED) $(call run_part,runtimes)

test-provision: runtime-deps programs build previous-release ## `heddle provision` and the tutorial for hosts, on machines with OpenSSH, systemd and Docker
	@$(AS_ROOT) tests/fresh.sh ssh
	HEDDLE_SSH="$(CURDIR)/target/fresh/ssh" RUST_TEST_THREADS=2 HEDDLE_TIME_LIMIT=1800 $(SHIPPED) $(call run_part,provision)

firewall-system: runtime-deps # The system of the machines with firewalls.
	@scripts/unpack-programs.sh $(TOOLS)/with-quadlet trixie podman
	@$(AS_ROOT) tests/fresh.sh firewalls

test-firewalls: firewall-system programs packages ## Machines with ufw, firewalld and nftables.service, beside twins without Heddle
	@scripts/require.sh socat:socat iptables:iptables
	HEDDLE_FIREWALLS="$(CURDIR)/target/fresh/firewalls" $(PACKAGES) $(call run_part,firewalls)

# Without optimisation, so that most dependencies are already built. No directory in TOOLS may have the name of a
# program: make would find it on the PATH, and try to run it.
cargo-install: compiler # The programs of the last commit, as `cargo install` builds them for a user.
	CARGO_BUILD_BUILD_DIR=$(OUTPUT) cargo install --locked --git file://$(CURDIR) --rev $$(git rev-parse HEAD) heddle heddle-cni \
	--debug --root $(TOOLS)/user/.cargo --target-dir $(TOOLS)/user-target

machine-deps: # For the tests in a new Debian.
	@scripts/require.sh debootstrap:debootstrap ip:iproute2 nft:nftables unshare:util-linux git:git rpmbuild:rpm
