# The tests in real clusters.
.PHONY: kubernetes kubernetes-deps test-k8s test-k8s-kernel test-encrypted-chart conformance policy-conformance

POLICY_API := sigs.k8s.io/network-policy-api@v0.3.1
POLICY_TESTS := $(TOOLS)/network-policy-api
# The directory with the programs of Kubernetes, etcd and the container runtime.
K8S_BIN = $(or $(HEDDLE_K8S_BIN),$(TOOLS)/kubernetes)
run_kubernetes = $(SHIPPED) HEDDLE_K8S_BIN="$(K8S_BIN)" HEDDLE_SUITES="$(1)" $(CARGO_TEST) --test kubernetes -- --ignored

kubernetes: build test-deps kubernetes-deps
	cargo build --locked --workspace --bin agnhost --examples

kubernetes-deps: # Unless HEDDLE_K8S_BIN is set: Kubernetes and CoreDNS from conda-forge, the rest from Debian.
ifndef HEDDLE_K8S_BIN
	@scripts/require.sh $(RUNTIME)
	@scripts/conda-forge.sh $(K8S_BIN) kubernetes-server kubernetes-node kubernetes-client coredns
	@for name in containerd containerd-shim-runc-v2 ctr runc etcd; do ln -sf "$$(command -v $$name)" $(K8S_BIN); done
endif
	@scripts/conda-forge.sh $(TOOLS) kubernetes-helm kubernetes-helm@4 || true

test-k8s: kubernetes ## The Kubernetes suite (CASE=name: one group or case; HEDDLE_K8S_BIN=dir: with these programs of Kubernetes)
	$(call run_kubernetes,$(CASE))

test-k8s-kernel: RUNNER = $(AS_ROOT) $(CURDIR)/tests/kernels/boot.sh
test-k8s-kernel: kernel-deps kubernetes ## The same in a virtual machine with 8 GB and a kernel of Debian (KERNEL=6.1)
	@KERNEL="$(KERNEL)" SUITES= tests/kernels/run.sh \
	env $(LONG) HEDDLE_MEMORY=8G $(call run_kubernetes,$(CASE))

test-encrypted-chart: kubernetes-deps ## Encryption from the chart with a real API server, on Linux 6.12
	HEDDLE_K8S_BIN="$(K8S_BIN)" $(MAKE) test-kernels KERNEL=$(or $(KERNEL),6.12) SUITES=encrypted_chart

conformance: kubernetes ## The network tests of Kubernetes, with reports in target/conformance (FOCUS=regex: only those; PROXY=nftables or none)
	$(LONG) HEDDLE_CONFORMANCE="$(or $(FOCUS),1)" $(PROXY:%=HEDDLE_PROXY_MODE=%) \
	$(call run_kubernetes,upstream)

# A command in a pod can take more than 10 s on a busy machine. The project sets no upper limit for conformance.
policy-conformance: kubernetes ## The tests of network-policy-api for ClusterNetworkPolicies (requires Go; FOCUS=regex: only those)
	rm -rf $(POLICY_TESTS) && mkdir -p $(POLICY_TESTS)
	module=$$(go mod download -json $(POLICY_API) | sed -n 's/.*"Dir": "\(.*\)".*/\1/p') && \
	cp -r $$module $(POLICY_TESTS)/source && chmod -R u+w $(POLICY_TESTS)/source && cd $(POLICY_TESTS)/source && \
	sed -i 's/\(PokeTimeout: *\)10 /\160 /' conformance/utils/config/timeout.go && \
	go test -c -o ../conformance.test ./conformance && cp config/crd/experimental/policy.*.yaml ../definition.yaml
	rm -rf $(POLICY_TESTS)/source
	$(LONG) HEDDLE_CONFORMANCE="$(FOCUS)" HEDDLE_POLICY_CONFORMANCE=$(POLICY_TESTS) \
	$(call run_kubernetes,upstream_policies)
