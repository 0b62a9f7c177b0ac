# The parts of `make lint`, and the other checks that run no test.
.PHONY: lint-deps lint-rust lint-dependencies lint-scripts lint-workflows advisories portability

FOR_LINT := clang:clang llvm-strip:llvm /usr/include/bpf/bpf_helpers.h:libbpf-dev shellcheck:shellcheck
# The kubectl plugin also runs on these systems.
PLUGIN_TARGETS := aarch64-apple-darwin x86_64-pc-windows-gnu

lint-deps: ## The programs for `make lint`
	@scripts/require.sh $(FOR_LINT)
	@scripts/conda-forge.sh $(TOOLS) cargo-deny actionlint

# The fuzz targets are only checked, so libFuzzer is not compiled.
lint-rust: compiler
	cargo fmt --all --check
	CUSTOM_LIBFUZZER_PATH=/dev/null cargo clippy --locked --workspace --all-targets --all-features -- -D warnings

lint-dependencies: compiler
	@crates=$$(cargo tree --locked $(PLUGIN_TARGETS:%=--target %) -p kubectl-heddle -e normal --prefix none) && \
	 if echo "$$crates" | grep -E '^(aya|cni|model|netlink|procfs)'; then echo "the kubectl plugin depends on these crates for Linux"; exit 1; fi
	@if command -v cargo-deny >/dev/null; then cargo deny --log-level error check bans licenses sources; \
	 else echo "skipped: the check of the dependencies: cargo-deny is not installed"; fi

lint-scripts:
	@if command -v shellcheck >/dev/null; then git grep --untracked -lE '^#!.*/(env )?(ba)?sh' -- ':!*.rs' ':!*.md' | xargs shellcheck --severity warning; \
	 else echo "skipped: the check of the shell scripts: shellcheck is not installed"; fi

lint-workflows: # actionlint also passes the commands of the workflows to shellcheck.
	@if command -v actionlint >/dev/null; then actionlint; \
	 else echo "skipped: the check of the workflows: actionlint is not installed"; fi

advisories: compiler ## Looks the dependencies up in RustSec's database, which it downloads
	@scripts/conda-forge.sh $(TOOLS) cargo-deny
	cargo deny check advisories

# A check links nothing, so `true` stands for the C compilers of these systems, which the TLS library would need.
portability: compiler ## The plugin compiles for macOS and Windows
	@for target in $(PLUGIN_TARGETS); do \
	 if rustup target list --installed 2>/dev/null | grep -qx $$target || rustup target add $$target >/dev/null 2>&1; then \
	 TARGET_CC=true TARGET_AR=true cargo check --locked --target $$target -p kubectl-heddle || exit 1; \
	 else echo "skipped: compiling for $$target: its standard library cannot be installed"; fi; done
