// The map as a matrix of clients and servers, which stays legible with any number of arrows.
const MAX_MATRIX_BOXES = 60;

/**
 * Returns the table, and whether boxes were left out. Boxes with refused or recent connections are
 * kept first.
 */
function matrix({ boxes, arrows }, selected) {
  const [allClients, allServers] = ['client', 'server'].map(end => [...new Set(arrows.map(arrow => arrow[end]))]);
  const [clients, servers] = [new Set(), new Set()];
  const hasRoom = (kept, box) => kept.has(box) || kept.size < MAX_MATRIX_BOXES;
  for (const { client, server } of arrows) {
    if (!hasRoom(clients, client) || !hasRoom(servers, server)) continue;
    clients.add(client);
    servers.add(server);
  }
  const byId = new Map(arrows.map(arrow => [arrow.id, arrow])), sortedServers = [...servers].sort(byName);
  const refused = new Set(arrows.filter(isRefused).map(({ client }) => client));
  const sortedClients = [...clients].sort((a, b) => refused.has(b) - refused.has(a) || byName(a, b));
  const namespaces = new Set(boxes.map(({ namespace }) => namespace).filter(has));
  const heading = (box, scope) => html('th', { scope }, html('button', { ...selectable(scope, box.id, selected), type: 'button',
    class: box.isGroup ? 'group' : '', title: `${box.title}: ${boxAbout(box)}` }, short(namespaces.size > 1 ? box.title : box.name, 26)));
  const mark = arrow => html('button', { ...selectable('diagram', arrow.id, selected), type: 'button', class: outcome(arrow),
    title: arrowAbout(arrow), 'aria-label': arrowAbout(arrow) }, MARKS[outcome(arrow)]);
  const cell = (client, server) =>
    html('td', {}, ...Object.keys(MARKS).map(verdict => byId.get(arrowId(client, server, verdict))).filter(Boolean).map(mark));
  const element = html('table', { class: 'matrix' },
    html('thead', {}, html('tr', {}, html('td', { class: 'soft' }, 'from ↓ to →'), ...sortedServers.map(server => heading(server, 'col')))),
    html('tbody', {}, ...sortedClients.map(client =>
      html('tr', {}, heading(client, 'row'), ...sortedServers.map(server => cell(client, server))))));
  const isComplete = clients.size === allClients.length && servers.size === allServers.length;
  return { element, omission: isComplete ? '' : `The matrix has ${clients.size} of ${allClients.length} clients and ${servers.size} of `
    + `${allServers.length} servers, those with refused and recent connections first. Use the filter to see others.` };
}
