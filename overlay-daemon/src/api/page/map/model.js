// What the map shows: the response of `cluster/map`, filtered and grouped into boxes and arrows. It
// does not access the document.
/** Above this many workloads, each namespace collapses into one box. */
const MAX_UNGROUPED = 24;
const PROTOCOLS = { 1: 'ICMP', 6: 'TCP', 17: 'UDP', 58: 'ICMPv6', 132: 'SCTP' };
/**
 * Group names for workloads without a namespace, by role. They can't clash with a real namespace.
 */
const GROUPS = { pods: '(containers)', node: '(nodes)', api: '(nodes)', unnamed: `(unknown ${TERMS.pod}s)`, outside: '(outside)' };

const protocolName = ({ protocol }) => PROTOCOLS[protocol] || 'protocol ' + protocol;
const portName = port => has(port.port) ? `${port.port}/${protocolName(port)}` : protocolName(port);
const deciders = ({ reason }) => [...reason.egress, ...reason.ingress, ...has(reason.guard) ? [reason.guard] : []];
const isRefused = ({ verdict }) => verdict === 'refused';
const total = (items, value) => items.reduce((sum, item) => sum + value(item), 0);

/**
 * Gives workloads and connections IDs that are stable across responses, and the text that the
 * filter searches.
 */
function indexMap(response, listedNetworks) {
  const byContainer = networksBy(listedNetworks, ({ name }) => [name]);
  const workloads = response.workloads.map(workload => {
    // On plain hosts, a container's networks stand in for the namespace. Networks list containers
    // by their lowercase DNS name.
    const own = workload.role === 'pods' && byContainer.get(workload.name.toLowerCase()) || [];
    const namespace = own.join(', ') || workload.namespace, group = namespace ?? GROUPS[workload.role];
    return { ...workload, namespace, group, networks: own, id: [workload.role, workload.kind, qualified(workload)].join(':'),
      title: qualified(workload) };
  });
  const connections = response.connections.map(connection => {
    const [client, server] = [workloads[connection.client], workloads[connection.server]];
    const about = connection.ports.flatMap(port => [portName(port), port.service ?? '', ...deciders(port)]);
    const verdict = connection.unanswered ? 'unanswered' : connection.verdict;
    return { ...connection, client, server, verdict, id: arrowId(client, server, verdict),
      searched: [client.title, server.title, ...client.networks, ...server.networks, ...about].join(' ').toLowerCase() };
  });
  return { ...response, workloads, connections };
}
const arrowId = (client, server, verdict) => JSON.stringify([client.id, server.id, verdict]);
const groupBox = group => ({ id: 'group:' + group, group, name: group, title: group, isGroup: true });
const isIn = (workload, group) => workload.group === group || workload.networks.includes(group);
const wordsOf = view => view.filter.toLowerCase().split(/\s+/).filter(Boolean);

/**
 * The connections that a view shows, in the daemon's order: refused ones first, then the most
 * recent.
 */
function filterConnections(connections, view) {
  const words = wordsOf(view);
  return (view.routine ? connections : connections.flatMap(withoutRoutine)).filter(connection => {
    const ends = [connection.client, connection.server];
    return (!view.refused || isRefused(connection)) && words.every(word => connection.searched.includes(word))
      && (!view.namespace || ends.some(end => isIn(end, view.namespace)))
      && (!view.around || ends.some(end => end.id === view.around));
  });
}
/**
 * Removes allowed kubelet probes and DNS queries from a connection. Returns [] if nothing is left.
 */
function withoutRoutine(connection) {
  const ports = connection.ports.filter(({ routine }) => !routine);
  const count = connection.count - total(connection.ports, port => port.routine ? port.count : 0);
  return ports.length ? [{ ...connection, ports, count }] : connection.more_ports ? [connection] : [];
}
const endsOf = arrows => [...new Set(arrows.flatMap(({ client, server }) => [client, server]))];

/**
 * Groups the workloads by namespace if there are many, except for the workloads that the view asks
 * for. Arrows keep the order of the connections.
 */
function diagramOf(connections, view) {
  const workloads = endsOf(connections), words = wordsOf(view);
  const named = workloads.filter(({ title }) => words.some(word => title.toLowerCase().includes(word)));
  const isWanted = workload => workloads.length <= MAX_UNGROUPED || workload.id === view.around || isIn(workload, view.namespace)
    || named.length <= MAX_UNGROUPED && named.includes(workload);
  const boxes = new Map(workloads.map(workload => [workload, workload]));
  for (const [group, members] of grouped(workloads.filter(workload => !isWanted(workload)), ({ group }) => group)) {
    const box = { ...groupBox(group), members };
    for (const member of members) boxes.set(member, box);
  }
  const byBoxes = grouped(connections, ({ client, server, verdict }) => arrowId(boxes.get(client), boxes.get(server), verdict));
  const arrows = [...byBoxes].map(([id, parts]) =>
    ({ id, parts, client: boxes.get(parts[0].client), server: boxes.get(parts[0].server), verdict: parts[0].verdict }));
  return { boxes: endsOf(arrows).sort(byName), arrows };
}
/** Sorts workloads before groups, then by namespace and name. */
const byName = (a, b) => !!a.isGroup - !!b.isGroup || natural(a.group, b.group) || natural(a.name, b.name) || natural(a.id, b.id);

/**
 * Finds the box or arrow with this ID, regardless of grouping, and returns it with its connections
 * as `parts`. Returns undefined if it has no connections.
 */
function findSelected(connections, id) {
  const boxWith = (workload, wanted) => [workload, groupBox(workload.group)].find(box => box.id === wanted);
  const [client, server, verdict] = parseArrowId(id);
  if (has(verdict)) {
    const parts = connections.filter(one => one.verdict === verdict && boxWith(one.client, client) && boxWith(one.server, server));
    return parts[0] && { id, parts, verdict, client: boxWith(parts[0].client, client), server: boxWith(parts[0].server, server) };
  }
  const parts = connections.filter(one => boxWith(one.client, id) || boxWith(one.server, id));
  return parts[0] && { id, parts, box: boxWith(parts[0].client, id) || boxWith(parts[0].server, id) };
}
function parseArrowId(id) {
  try { return [...JSON.parse(id)]; } catch { return []; }
}

const memberNoun = group => group === GROUPS.outside ? 'host' : group === GROUPS.node ? 'node' : TERMS.workload;
function boxAbout(box) {
  if (box.isGroup) return box.members ? counted(box.members.length, memberNoun(box.group)) : 'group';
  if (box.role !== 'pods') return { node: 'node', api: 'Kubernetes', unnamed: `unknown ${TERMS.pod}`, outside: 'outside' }[box.role];
  if (!IS_KUBERNETES) return 'container';
  return `${box.kind}${box.pods > 1 ? `, ${box.pods} pods` : ''}`;
}
const MARKS = { allowed: '✓', unconfirmed: '→', unanswered: '?', refused: '✕' };
const MARKS_LEGEND = '✓ answered, ? unanswered, → allowed (not TCP), ✕ refused.';
const isTcp = port => protocolName(port) === 'TCP';
/**
 * The MARKS key and CSS class for an arrow or a connection. Only TCP gets a tick, because the nodes
 * don't record replies for other protocols.
 */
function outcome(item) {
  const hasTcp = (item.parts ?? [item]).some(({ ports }) => ports.some(isTcp));
  return item.verdict === 'allowed' && !hasTcp ? 'unconfirmed' : item.verdict;
}
const arrowPorts = ({ parts }) => [...new Set(parts.flatMap(part => part.ports.map(portName)))].sort(natural);
function arrowAbout(arrow) {
  const ports = arrowPorts(arrow);
  return `${arrow.client.title} to ${arrow.server.title}: ${arrow.verdict}, ${ports.length > 3 ? counted(ports.length, 'port') : ports.join(', ')}`;
}
