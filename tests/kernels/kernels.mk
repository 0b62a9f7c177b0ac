# The suites in virtual machines with Debian's kernels.
.PHONY: test-kernels test-relays test-lacking kernel-deps

# The suites whose cases depend on features that some kernels lack.
KERNEL_SUITES := bridge doctor encryption fast_path flows join links missing_modules multicast network_policy networks overlay portmap trace without_ipv6
# A complete run leaves out these cases. They take minutes in an emulated machine, and common kernels have their features.
SLOW_CASES := random_hosts:: open_oracle:: gigabytes differential:: diagnosis:: rules_of_every_proxy_mode tap:: macvlan::add_is_undone macvlan::del_ macvlan::concurrent macvlan::check

# The shipped programs need a third of the time in an emulated processor.
test-kernels: RUNNER = $(AS_ROOT) $(CURDIR)/tests/kernels/boot.sh
test-kernels: kernel-deps build test-deps ## Suites in virtual machines with Debian's kernels (KERNEL=6.12, SUITES="links", FOCUS=case: only those; SKIP=case: not those)
	@KERNEL="$(KERNEL)" SUITES="$(or $(SUITES),$(KERNEL_SUITES))" FOCUS="$(FOCUS)" tests/kernels/run.sh $(if $(SUITES)$(FOCUS),,--features) \
	env $(SHIPPED) $(CARGO_TEST) --test suites -- $(VERBOSE) $(if $(SUITES)$(FOCUS),,$(SLOW_CASES:%=--skip %)) $(SKIP:%=--skip %)

test-relays: firewall-system packages previous-release ## Hosts behind NAT on Linux 6.12: the suite `relays`, and the package behind each pair of routers and behind ufw
	@$(AS_ROOT) tests/fresh.sh systemd
	@$(AS_ROOT) tests/fresh.sh ssh
	HEDDLE_SYSTEM="$(CURDIR)/target/fresh/systemd" HEDDLE_SSH="$(CURDIR)/target/fresh/ssh" HEDDLE_FIREWALLS="$(CURDIR)/target/fresh/firewalls" $(PACKAGES) $(LONG) \
	$(MAKE) test-kernels KERNEL=$(or $(KERNEL),6.12) SUITES="relays systemd::nat:: systemd::encryption::config_set_ systemd::provision::descriptions::running_cluster_"

test-lacking: test-deps programs ## The cases for which this machine's kernel lacks a feature, and which `make test-kernels` leaves out, on Linux 6.12
	@lacking=$$(HEDDLE_LACKING=1 $(CARGO_TEST) --quiet --test suites -- --list) && lacking=$$(echo "$$lacking" | sed -n 's/: test$$//p') && \
	 cases=$$({ echo "$$lacking" | grep -v $(KERNEL_SUITES:%=-e ^%::) -e ^auto_encryption:: -e ^encrypted_chart:: -e ^encrypted_fast_path:: -e ^relays:: -e ^systemd::; echo "$$lacking" | grep $(SLOW_CASES:%=-e %); } | sort -u | xargs) && \
	 if [ -n "$$cases" ]; then $(MAKE) test-kernels KERNEL=$(or $(KERNEL),6.12) SUITES="$$cases"; \
	 else echo "nothing to run: test-kernels and test-relays have all $$(echo "$$lacking" | grep -c .) cases that this kernel cannot run"; fi

kernel-deps: # For the tests in virtual machines.
	@scripts/require.sh qemu-system-x86_64:qemu-system-x86 busybox:busybox-static depmod:kmod
