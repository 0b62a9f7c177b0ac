// Details of the selected connection or workload.
const MAX_LISTED = 50;

const verdictMark = connection =>
  html('span', { class: 'verdict ' + outcome(connection) }, `${MARKS[outcome(connection)]} ${connection.verdict}`);
const amount = (connection, count) => counted(count, isRefused(connection) ? 'packet' : 'connection');
const isSingle = selection => !selection.box && !selection.client.isGroup && !selection.server.isGroup;
/** The names of the policies to show in the details. */
function policiesOf(selection) {
  const ports = selection && isSingle(selection) ? selection.parts[0].ports : [];
  return [...new Set(ports.flatMap(({ reason }) => [...reason.egress, ...reason.ingress]))];
}

/** Returns the title of the details pane, followed by its content. */
function mapDetail(selection, view, shownConnections, objects) {
  if (!view.select) return overview(shownConnections);
  if (!selection) return ['Not recorded', html('p', {}, `The selected connection or ${TERMS.workload} has no records in this period.`)];
  if (selection.box) return boxDetail(selection, view);
  const title = `${selection.client.title} → ${selection.server.title}`;
  if (!isSingle(selection)) return [title, ...connectionList(selection.parts)];
  const [connection] = selection.parts, policyNames = policiesOf(selection);
  const end = side => [side, [selectButton(side, connection[side].id, connection[side].title), ` ${boxAbout(connection[side])}`]];
  return [title, facts([['verdict', verdictMark(connection)], end('client'), end('server')]),
  ...connection.ports.flatMap(port => portDetail(connection, port)),
  ...connection.more_ports ? [html('p', { class: 'soft' }, `heddle cluster flows lists ${connection.more_ports} more ports.`)] : [],
  ...policyNames.flatMap(name => policyPart(name, objects)),
  ...policyNames.length ? [html('p', { class: 'soft' }, policyAge(objects))] : []];
}
function overview(connections) {
  const refused = connections.filter(isRefused);
  const hint = html('p', { class: 'soft' }, `Select a connection for its details, or a ${TERMS.workload} for its connections.`);
  return refused.length ? ['Last refused', hint, ...connectionList(refused)] : ['Details', hint];
}
function boxDetail({ box, parts }, view) {
  const scope = box.isGroup ? { namespace: box.group, around: '' } : { around: box.id, namespace: '' };
  const link = html('a', { id: 'map-zoom', href: mapLink({ ...view, ...scope, filter: '' }) },
    box.isGroup ? `Show its ${memberNoun(box.group)}s` : 'Show only its connections');
  const side = (title, end) => {
    const listed = parts.filter(part => box.isGroup ? part[end].group === box.group : part[end] === box);
    return listed.length ? [html('h3', {}, title), ...connectionList(listed, end, box)] : [];
  };
  return [box.title, html('p', {}, box.isGroup ? '' : boxAbout(box) + '. ', link), ...side('Incoming', 'server'), ...side('Outgoing', 'client')];
}
function portDetail(connection, port) {
  const { egress, ingress, guard } = port.reason, names = all => all.length ? decision(connection, all) : null;
  const pairs = [[TERMS.service, port.service], ['count', amount(connection, port.count)], ['first', clock(port.first)], ['last', clock(port.last)],
    ['answer', connection.unanswered ? 'none: nothing listens, or the packets are lost' : isTcp(port) || isRefused(connection) ? null : 'only recorded for TCP'],
    ['source', port.masqueraded_by && `masqueraded: the server saw ${port.masqueraded_by}`],
    ['egress', names(egress)], ['ingress', names(ingress)], [guard?.includes(' ') ? 'reason' : 'guard', guard],
    ['policy', deciders(port).length || !IS_KUBERNETES ? null : isRefused(connection) ? 'not known' : 'none applies']];
  return [html('h3', {}, portName(port)), facts(pairs.filter(([, value]) => has(value)))];
}
/** A NetworkPolicy refuses a connection by isolating the pod without allowing that connection. */
function decision(connection, names) {
  const verb = !isRefused(connection) ? 'allowed' : names[0].startsWith(CLUSTER_POLICY) ? 'denied' : 'isolated and not allowed';
  return `${verb} by ${names.join(', ')}`;
}
const selectButton = (place, id, title) => html('button', { ...selectable(place, id), type: 'button', class: 'link' }, title);
/** Lists connections. The workload `own` is omitted where it appears on the side named by `end`. */
function connectionList(connections, end = '', own = null) {
  const items = connections.slice(0, MAX_LISTED).map(connection => {
    const ends = ['client', 'server'].filter(side => side !== end || connection[side] !== own).map(side => connection[side].title);
    return html('li', {}, selectButton('list' + end, connection.id, ends.join(' → ')), html('div', {}, verdictMark(connection),
      html('span', { class: 'soft' }, ` ${portList(connection)}, ${clock(connection.last)}`)));
  });
  const more = connections.length - items.length;
  return [html('ol', {}, ...items), ...more ? [html('p', { class: 'soft' }, `and ${more} more`)] : []];
}
function portList({ ports, more_ports }) {
  const more = Math.max(0, ports.length - 3) + more_ports;
  return ports.slice(0, 3).map(portName).join(', ') + (more ? ` and ${more} more` : '');
}
