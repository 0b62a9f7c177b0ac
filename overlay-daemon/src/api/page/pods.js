// This node's pods or containers. They aren't served on the TCP port, where anyone could read them.
function podTable() {
  if (!pods) return update($('pods'), `Only the page from the Unix socket lists the ${TERMS.pod}s.`);
  const names = new Map(podNames.map(({ address, pod }) => [address, pod]));
  const attachments = Object.entries(pods).map(([id, addresses]) =>
    ({ id: /^[0-9a-f]{64}$/.test(id) ? id.slice(0, 12) : id, addresses, pod: addresses.map(address => names.get(address)).find(Boolean) }));
  const { heads, lines } = IS_KUBERNETES ? podLines(attachments) : containerLines(attachments);
  lines.sort(([a], [b]) => natural(a, b));
  text($('pods-title'), counted(lines.length, TERMS.pod));
  update($('pods'), lines.length ? dataTable(heads, lines) : `This node has no ${TERMS.pod}s.`);
}
function podLines(attachments) {
  const lines = attachments.map(({ id, addresses, pod }) =>
    [pod ? qualified(pod) : '–', pod?.workload ? `${pod.workload.kind} ${pod.workload.name}` : '–', addressList(addresses), id]);
  return { heads: ['pod', 'workload', 'addresses', 'container'], lines };
}
/**
 * With Docker, each of a container's interfaces has its own ID, so they are grouped by container
 * name.
 */
function containerLines(attachments) {
  const byAddress = networksBy(networks, ({ addresses }) => addresses);
  const containers = grouped(attachments, ({ id, pod }) => id.startsWith('docker-') && pod ? pod.name : id);
  const lines = [...containers.values()].map(parts => {
    const [{ id, pod }] = parts, addresses = parts.flatMap(part => part.addresses);
    const names = new Set(addresses.flatMap(address => byAddress.get(address) ?? []));
    return [pod ? qualified(pod) : id, [...names].sort(natural).join(', ') || '–', addressList(addresses)];
  });
  return { heads: ['container', 'networks', 'addresses'], lines };
}
/**
 * Maps each container key from `keysOf` to its network names. `listed` is the `networks` response.
 */
function networksBy(listed, keysOf) {
  const names = new Map();
  for (const { name, containers } of listed)
    for (const key of new Set(containers.flatMap(keysOf))) names.set(key, [...names.get(key) ?? [], name]);
  return names;
}
const addressList = addresses => addresses.toSorted(byFamily).join(', ');
const qualified = ({ namespace, name }) => has(namespace) ? `${namespace}/${name}` : name;
const byFamily = (a, b) => a.includes(':') - b.includes(':') || natural(a, b);
