# The files of a release, and their publication. The Makefile includes this file.
#
# The project's public address is `repository` in Cargo.toml. `cargo xtask` also reads these variables:
#   REGISTRY                          the OCI registry for the image and the chart, such as registry.example.org/team
#   REGISTRY_USER, REGISTRY_PASSWORD  its credentials, unless skopeo and Helm are logged in
#   RELEASE_URL                       the address from which the files are downloaded, if it is not that of the repository's release
#   RPM_SIGNING_KEY                   a secret OpenPGP key without a passphrase, as `gpg --export-secret-keys --armor` prints it
#   RELEASE_VARIANT                   selects dist/release-VARIANT in place of dist/release
.PHONY: kubectl-plugin other-architecture sbom release packages image release-deps sbom-deps check-tag check-registry publish upload test-publishing

# `make release` also builds for this machine, with Debian's cross compiler.
OTHER   := $(firstword $(filter-out $(shell uname -m),x86_64 aarch64))
OTHER_TARGET := $(OTHER)-unknown-linux-musl
OTHER_DEBIAN := $(if $(filter aarch64,$(OTHER)),arm64,amd64)
OTHER_CC := $(OTHER)-linux-gnu-gcc
export CC_$(subst -,_,$(OTHER_TARGET)) ?= $(OTHER_CC)
export CARGO_TARGET_$(shell echo $(OTHER_TARGET) | tr a-z- A-Z_)_LINKER ?= $(OTHER_CC)

kubectl-plugin: ## The plugin as a small program, in dist/kubectl (TARGET=aarch64-apple-darwin on a Mac, TARGET=x86_64-pc-windows-gnu with MinGW)
	RUSTFLAGS="$(BUILD_FLAGS)" cargo build --locked --release --target $(TARGET) -p kubectl-heddle
	mkdir -p dist/kubectl/$(TARGET)
	cp $(BUILT)/kubectl-heddle$(if $(findstring windows,$(TARGET)),.exe) dist/kubectl/$(TARGET)

# Cargo locks a target directory while it builds, and tests that run at the same time must not wait for this build.
other-architecture: # The programs for $(OTHER), in dist/$(OTHER).
	@rm -rf dist/$(OTHER)
	@if ! command -v $(OTHER_CC) >/dev/null; then \
	 echo "skipped: the packages for $(OTHER): $(OTHER_CC) is not installed (apt-get install gcc-$(subst _,-,$(OTHER))-linux-gnu)"; \
	 else rustup target add $(OTHER_TARGET) && $(MAKE) build kubectl-plugin TARGET=$(OTHER_TARGET) DIST=dist/$(OTHER) CARGO_TARGET_DIR=$(OUTPUT)/$(OTHER); fi

sbom: ## The dependencies of the shipped programs in CycloneDX format, in dist/ (requires cargo-cyclonedx)
	@rm -f dist/*.cdx.json
	@if ! command -v cargo-cyclonedx >/dev/null; then \
	 echo "skipped: the lists of dependencies: cargo-cyclonedx is not installed (make sbom-deps)"; else \
	 SOURCE_DATE_EPOCH=$$(git log -1 --format=%ct) \
	 cargo cyclonedx --quiet --format json --spec-version 1.5 --describe binaries --no-build-deps --target $(TARGET) && \
	 install -d dist && \
	 sed 's|path+file://$(CURDIR)/|path+file:///|' heddle/heddle_bin.cdx.json >dist/heddle.cdx.json && \
	 sed 's|path+file://$(CURDIR)/|path+file:///|' plugins/heddle-cni_bin.cdx.json >dist/heddle-cni.cdx.json && \
	 rm -f */*_bin.cdx.json */*/*_bin.cdx.json; fi

release: build kubectl-plugin other-architecture sbom ## Archives, packages, image, chart, heddle.yaml and install.sh for x86_64 and aarch64, in dist/release
	cargo xtask release

packages: build # The archive and the packages for this machine, in dist/release.
	cargo xtask packages

image: build ## The container image for Kubernetes, dist/heddle-image.tar (`ctr image import`, `podman load`)
	cargo xtask image

release-deps: ## The programs with which `make release` packs both architectures, and `make publish` pushes them
	@scripts/require.sh $(OTHER_CC):gcc-$(subst _,-,$(OTHER))-linux-gnu /usr/$(OTHER)-linux-gnu/include/stdio.h:libc6-dev-$(OTHER_DEBIAN)-cross \
	 rpmbuild:rpm gpg:gpg gpg-agent:gpg-agent skopeo:skopeo
	@scripts/conda-forge.sh $(TOOLS) kubernetes-helm

CYCLONEDX := cargo-cyclonedx@0.5.10

sbom-deps: compiler # Neither Debian nor conda-forge has the program.
	@command -v cargo-cyclonedx >/dev/null || \
	 { cargo install --locked --debug --root $(TOOLS)/cyclonedx $(CYCLONEDX) && ln -s cyclonedx/bin/cargo-cyclonedx $(TOOLS); }

check-tag: compiler ## Fails unless the tag TAG matches the version and the changelog, and the project has an address
	@cargo xtask check-tag

check-registry: compiler
	@cargo xtask check-registry

# The check is first, because the builds take minutes.
publish: check-registry release-deps sbom-deps release ## The same, and pushes the image and the chart to REGISTRY
	cargo xtask publish

upload: compiler ## Makes the files in dist/release a release of the project's repository on GitHub (requires GH_TOKEN)
	@scripts/require.sh gh:gh
	cargo xtask upload

# The release for the servers in tests/src/publishing.rs.
LAB_RELEASE := RELEASE_VARIANT=lab REGISTRY=192.0.1.5:5000/team RELEASE_URL=https://192.0.1.5/download
LAB_PUBLISHING = HEDDLE_XTASK="$(abspath $(OUTPUT))/debug/xtask" HEDDLE_DOWNLOADING_SYSTEM="$(CURDIR)/target/fresh/publishing"

# nginx needs the directories of its package, which the copy in TOOLS lacks.
test-publishing: machine-deps release-deps programs kubernetes other-architecture ## A release on a registry and a web server of the lab: machines and clusters install it
	@scripts/require.sh docker-registry:docker-registry /usr/sbin/nginx:nginx-light
	@$(AS_ROOT) tests/fresh.sh publishing
	$(LAB_RELEASE) cargo xtask release
	$(LAB_PUBLISHING) RUST_TEST_THREADS=4 $(call run_part,publishing)
	$(LAB_PUBLISHING) $(call run_kubernetes,publishing)
