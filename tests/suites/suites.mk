# The suites of the lab, on this machine's kernel.
.PHONY: can-demo can-test programs try test-part test-all test-docs previous-release soak

RUNNER = $(AS_ROOT)
# With `--workspace`, all commands use the same features of the dependencies, which are then compiled once.
CARGO_TEST = cargo test --locked --workspace --no-fail-fast --config 'target.$(HOST).runner="$(RUNNER)"'
LAB_TEST = $(CARGO_TEST) --test suites --test in_process -- --include-ignored
# Many unit tests wait, as the cases of the lab do.
SIDE_BY_SIDE = RUST_TEST_THREADS=$(or $(RUST_TEST_THREADS),$$((3 * $$(nproc))))
# The arguments that also run slow cases, and show their output.
VERBOSE := --include-ignored --nocapture
# The tests run the programs that cargo builds for debugging; these variables select the shipped ones.
SHIPPED := HEDDLE_CNI="$(CURDIR)/dist/heddle-cni" HEDDLE="$(CURDIR)/dist/heddle"
# For the cases that take longer than the usual limit.
LONG    := HEDDLE_TIME_LIMIT=86400
# Optimisation pays only for the long simulations.
FOR_SIMULATIONS := --config profile.dev.package.gossip.opt-level=1 --config profile.dev.package.names.opt-level=2
# The measurements of the crate `policy` need a release build.
SLOW_TEST = $(CARGO_TEST) $(FOR_SIMULATIONS) --tests -- --ignored --skip tests::cost::
# The programs of a release never change, so several checkouts can share this directory.
RELEASES ?= $(TOOLS)
export HEDDLE_RELEASES = $(RELEASES)

run_part = HEDDLE_PART=$(1) $(LAB_TEST)
LAB_SUITES = $(filter-out structure,$(SUITES))
define RUN_SUITES
$(if $(filter structure,$(SUITES)),cargo test --locked --test structure)
$(if $(LAB_SUITES),HEDDLE_SUITES="$(LAB_SUITES)" $(LAB_TEST))
endef

can-demo can-test: rust
	@scripts/privileges.sh $@

# With `--examples`, of which there are none, the dependencies have the features of `cargo test`.
programs: compiler
	@test -x $(OUTPUT)/debug/heddle || echo "compiling Heddle, which takes about 5 minutes on two cores"
	cargo build --locked --workspace --bin heddle --bin heddle-cni --bin demo --examples

try: can-test test-deps programs ## Cases of the lab, with their output: T=suite::case
	@test -n "$(T)" || { echo 'usage: make try T=suite::case, for example T=lab::isolation::files_of_a_node_are_private'; exit 2; }
	HEDDLE_SUITES=$(firstword $(T)) $(CARGO_TEST) --test suites -- $(VERBOSE) $(wordlist 2,$(words $(T)),$(T))

# The part `long` includes the slow tests of all crates.
test-part: programs ## One part of tests/slow.txt (PART=name); the steps in .ci prepare what it needs
	$(if $(filter long,$(PART)),HEDDLE_PART=long $(SLOW_TEST),$(call run_part,$(PART)))

test-all: test test-docs deps build previous-release ## The quick tests, the examples in the documentation and the slow tests
	$(SLOW_TEST)

test-docs: compiler # The examples in the documentation of the crates.
	cargo test --locked --workspace --doc --quiet

previous-release: programs-of-$(PREVIOUS)

programs-of-%: compiler
	@scripts/build-release.sh $* $(RELEASES)/$*/bin

# Tests that have a long version, and the minutes for each of those that have no end.
SOAK    := plugins::crash:: plugins::power_loss:: plugins::faults:: plugins::churn:: chaos network_policy flows::command:: etcd
MINUTES ?= 10

soak: build deps programs ## The long versions of the tests in docs/develop/reliability.md, with figures; MINUTES=10 for each endless one
	HEDDLE_SOAK=$(MINUTES) cargo test --locked --workspace $(FOR_SIMULATIONS) --test simulation -- $(VERBOSE)
	status=0; for suite in $(SOAK); do $(SHIPPED) $(LONG) HEDDLE_SOAK=$(MINUTES) HEDDLE_SUITES=$$suite $(CARGO_TEST) --test suites -- $(VERBOSE) || status=1; done; \
	$(LONG) HEDDLE_SOAK=$(MINUTES) $(CARGO_TEST) --test in_process -- $(VERBOSE) etcd || status=1; \
	exit $$status
