# The files of a release. The Makefile includes this file.
.PHONY: kubectl-plugin other-architecture sbom release packages image

# `make release` also builds for this machine, with Debian's cross compiler.
OTHER   := $(firstword $(filter-out $(shell uname -m),x86_64 aarch64))
OTHER_TARGET := $(OTHER)-unknown-linux-musl
OTHER_CC := $(OTHER)-linux-gnu-gcc
export CC_$(subst -,_,$(OTHER_TARGET)) ?= $(OTHER_CC)
export CARGO_TARGET_$(shell echo $(OTHER_TARGET) | tr a-z- A-Z_)_LINKER ?= $(OTHER_CC)

kubectl-plugin: ## The plugin as a small program, in dist/kubectl (TARGET=aarch64-apple-darwin on a Mac, TARGET=x86_64-pc-windows-gnu with MinGW)
	RUSTFLAGS="$(BUILD_FLAGS)" cargo build --locked --profile dist --target $(TARGET) -p kubectl-heddle
	mkdir -p dist/kubectl/$(TARGET)
	cp $(OUTPUT)/$(TARGET)/dist/kubectl-heddle$(if $(findstring windows,$(TARGET)),.exe) dist/kubectl/$(TARGET)

# Cargo locks a target directory while it builds, and tests that run at the same time must not wait for this build.
other-architecture: # The programs for $(OTHER), in dist/$(OTHER).
	@rm -rf dist/$(OTHER)
	@if ! command -v $(OTHER_CC) >/dev/null; then \
	 echo "skipped: the packages for $(OTHER): $(OTHER_CC) is not installed (apt-get install gcc-$(subst _,-,$(OTHER))-linux-gnu)"; \
	 else rustup target add $(OTHER_TARGET) && $(MAKE) build kubectl-plugin TARGET=$(OTHER_TARGET) DIST=dist/$(OTHER) CARGO_TARGET_DIR=$(OUTPUT)/$(OTHER); fi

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

release: build kubectl-plugin other-architecture sbom ## Archives, packages and the container image for x86_64 and aarch64, the dependencies and SHA256SUMS, in dist/release
	cargo xtask release

packages: build # The archive and the packages for this machine, in dist/release.
	cargo xtask packages

image: build ## The container image for Kubernetes, dist/heddle-image.tar (`ctr image import`, `podman load`)
	cargo xtask image
