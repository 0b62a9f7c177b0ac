// The pods of this node. The TCP port, where everybody could read them, does not list them.
function podTable() {
  if (!pods) return update($('pods'), 'Only the page from the Unix socket lists the pods.');
  const names = new Map(podNames.map(({ address, pod }) => [address, pod]));
  const lines = Object.entries(pods).map(([container, addresses]) => {
    const pod = addresses.map(address => names.get(address)).find(Boolean);
    return [pod ? qualified(pod) : '–', pod?.workload ? `${pod.workload.kind} ${pod.workload.name}` : '–',
      addresses.toSorted(byFamily).join(', '), /^[0-9a-f]{64}$/.test(container) ? container.slice(0, 12) : container];
  }).sort(([a], [b]) => natural(a, b));
  text($('pods-title'), counted(lines.length, 'pod'));
  update($('pods'), lines.length ? dataTable(['pod', 'workload', 'addresses', 'container'], lines) : 'This node has no pods.');
}
const qualified = ({ namespace, name }) => has(namespace) ? `${namespace}/${name}` : name;
const byFamily = (a, b) => a.includes(':') - b.includes(':') || natural(a, b);
