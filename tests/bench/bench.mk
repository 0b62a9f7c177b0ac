# The benchmark, and the programs with which it compares Heddle.
.PHONY: previous-dist bench bench-peers

# A fixed version, because a new release can require a newer Go than the machine has.
FLANNEL := github.com/flannel-io/flannel@v0.28.11
FLANNEL_SOURCE = $(PEERS)/flannel-source
# The last version of the plugin in the repository of the reference plugins.
FLANNEL_PLUGIN = $(PLUGINS)/plugins/meta/flannel@v0.9.1
# This backend uses a module that is not available everywhere, and it is not measured.
FLANNEL_LEFT_OUT := pkg/backend/tencentvpc

# The optimised programs of the previous release, built as it was shipped.
BEFORE_DIST = $(TOOLS)/$(PREVIOUS)/dist
previous-dist: compiler
	@test -x $(BEFORE_DIST)/heddle-cni || { source=$$(mktemp -d) && git archive $(PREVIOUS) | tar -x -C $$source && \
	 env -u CARGO_TARGET_DIR $(MAKE) -C $$source build && install -D -t $(BEFORE_DIST) $$source/dist/heddle $$source/dist/heddle-cni && rm -rf $$source; }

# The benchmark starts its virtual machines itself, as root. The user must own the directory of their kernels, for `make test-kernels`.
bench: kubernetes previous-dist ## Heddle beside its peers, into docs/develop/benchmarks (BENCH=pod,chain: prints only those, and with KEEP=1 stores them; BENCH=quick: 3 minutes)
	-@scripts/unpack-deb.sh $(TOOLS) aardvark-dns /usr/lib/podman/aardvark-dns
	-@scripts/unpack-deb.sh $(TOOLS) nginx /usr/sbin/nginx
	-@$(CURRENT_DOCKER)
	-@scripts/require.sh wg:wireguard-tools
	-@$(MAKE) --no-print-directory kernel-deps
	-@$(MAKE) --no-print-directory runtime-deps && $(AS_ROOT) tests/fresh.sh ssh
	@mkdir -p target/kernels
	cargo build --locked --quiet --profile measuring -p bench --features program
	@$(SHIPPED) HEDDLE_BEFORE="$(BEFORE_DIST)" HEDDLE_K8S_BIN="$(K8S_BIN)" HEDDLE_SSH="$(CURDIR)/target/fresh/ssh" \
	$(AS_ROOT) env RUST_LIB_BACKTRACE=0 $(OUTPUT)/measuring/bench

bench-peers: reference-plugins ## The reference plugins, and flannel, for `make bench` and the migration from flannel (requires Go and a C compiler)
	rm -rf $(FLANNEL_SOURCE)
	module=$$(go mod download -json $(FLANNEL) | sed -n 's/.*"Dir": "\(.*\)".*/\1/p') && \
	cp -r "$$module" $(FLANNEL_SOURCE) && chmod -R u+w $(FLANNEL_SOURCE) && cd $(FLANNEL_SOURCE) && \
	rm $(FLANNEL_LEFT_OUT)/*.go && echo 'package tencentvpc' > $(FLANNEL_LEFT_OUT)/none.go && \
	go build -ldflags '-s -w' -o $(PEERS)/flanneld . && echo "$${module##*@}" > $(PEERS)/FLANNEL_VERSION && \
	CGO_ENABLED=0 go build -o $(PEERS)/install-conf ./cmd/install_conf && cp Documentation/kube-flannel.yml $(PEERS)
	rm -rf $(FLANNEL_SOURCE)
	GOBIN=$(PEERS) CGO_ENABLED=0 go install $(FLANNEL_PLUGIN)
