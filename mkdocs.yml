# The manual as a site: `make site` builds it in target/site.
site_name: Heddle
site_description: Container networking across Linux hosts, with or without Kubernetes
site_dir: target/site
strict: true
validation:
  omitted_files: warn
  absolute_links: warn
  unrecognized_links: warn
  anchors: warn
hooks: [packaging/site/hooks.py, packaging/site/generated.py]
# With `offline`, the pages and the search also work when they are opened as files.
plugins: [search, offline]
extra:
  polyfills: [iframe-worker.js]
extra_css: [site.css]

theme:
  name: material
  # The site loads nothing from other hosts.
  font: false
  features: [content.code.copy, navigation.footer, navigation.tabs, search.highlight]
  palette:
    - {media: "(prefers-color-scheme: light)", scheme: default}
    - {media: "(prefers-color-scheme: dark)", scheme: slate}

markdown_extensions:
  - pymdownx.superfences
  - sane_lists
  - tables
  - toc:
      permalink: true
      # The same anchors as on GitHub.
      slugify: !!python/object/apply:pymdownx.slugs.slugify {kwds: {case: lower}}

not_in_nav: /develop/decisions/0*.md
nav:
  - Home:
      - README.md
      - concepts/how-it-works.md
      - concepts/packet-path.md
      - concepts/comparison.md
      - operate/limits.md
      - start/requirements.md
      - start/install.md
      - Any cluster:
          - guides/cloud.md
          - guides/encrypt.md
          - guides/mtu.md
          - guides/bgp.md
          - operate/status-page.md
          - operate/flows.md
          - operate/troubleshooting.md
          - operate/upgrade.md
          - repository/CHANGELOG.md.md
  - Hosts:
      - start/hosts.md
      - guides/compose.md
      - guides/web-application.md
      - guides/laptop.md
      - guides/docker.md
      - guides/podman.md
      - guides/nomad.md
      - guides/firewall.md
      - guides/names.md
      - guides/networks.md
      - guides/anywhere.md
      - guides/vpn.md
      - guides/multicast.md
      - operate/hosts.md
      - operate/daemon.md
      - guides/etcd.md
      - guides/migrate-from-swarm.md
      - guides/migrate-from-weave-net.md
      - concepts/gossip.md
      - concepts/relays.md
  - Kubernetes:
      - start/kubernetes.md
      - guides/k3s.md
      - operate/kubernetes.md
      - operate/kubectl.md
      - concepts/policy.md
      - guides/write-policies.md
      - guides/node-access.md
      - guides/allow-domains.md
      - guides/replace-kube-proxy.md
      - concepts/services.md
      - guides/load-balancer.md
      - guides/egress-address.md
      - guides/migrate-from-flannel.md
      - guides/migrate-from-other-networks.md
      - concepts/kubernetes.md
  - Plugins:
      - start/plugins.md
      - guides/plugins.md
      - reference/plugins.md
      - guides/migrate-from-reference-plugins.md
  - Reference:
      - reference/settings.md
      - reference/commands.md
      - reference/ports.md
      - reference/kernels.md
      - reference/privileges.md
      - reference/files.md
      - reference/kernel-objects.md
      - reference/dns.md
      - reference/metrics.md
      - concepts/overlay.md
      - concepts/fast-path.md
      - concepts/guards.md
      - concepts/security.md
      - reference/tested.md
      - reference/glossary.md
  - Develop:
      - repository/CONTRIBUTING.md.md
      - develop/architecture.md
      - develop/terms.md
      - develop/build.md
      - develop/gossip.md
      - develop/internals.md
      - develop/add-a-plugin.md
      - develop/add-a-feature.md
      - develop/add-a-membership-source.md
      - develop/add-a-doctor-check.md
      - develop/benchmarks/README.md
      - develop/benchmarks/details.md
      - develop/performance.md
      - develop/reliability.md
      - develop/decisions/README.md
