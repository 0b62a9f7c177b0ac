// The map view: its requests, controls and sections. The URL fragment holds filter and selection.
/** Each request makes the daemon ask all nodes. */
const MAP_INTERVAL_MS = 15000, MAP_TIMEOUT_MS = 60000;
const MAX_TABLE_ROWS = 200;
const VIEW_KEYS = ['filter', 'namespace', 'around', 'refused', 'routine', 'minutes', 'select'];
const SWITCHES = ['refused', 'routine'];
/** `minutes` and `at` describe the last request. See policyPart() for `objects`. */
const cluster = { map: null, error: null, minutes: null, at: 0, isLoading: false, objects: null, areObjectsCurrent: false, drawn: '' };

function currentView() {
  const values = new URLSearchParams(location.hash.slice(1));
  return Object.fromEntries(VIEW_KEYS.map(key => [key, values.get(key) ?? '']));
}
function mapLink(view) {
  const values = new URLSearchParams(Object.entries(view).filter(([, value]) => value)).toString();
  return values ? '#map&' + values : '#map';
}
function changeView(change) {
  location.hash = mapLink({ ...currentView(), ...change });
}

/**
 * Draws the map, and fetches it again when due. Nothing is fetched while another view or tab is
 * open.
 */
function showMap() {
  $('map-closed').hidden = !!pods;
  for (const part of ['map-part', 'map-detail-part', 'map-table-part']) $(part).hidden = !pods;
  if (!pods) return text($('map-command'), forwardCommand(9946, status.endpoints[0] ?? status.node));
  const view = currentView(), isDue = view.minutes !== cluster.minutes || Date.now() - cluster.at >= MAP_INTERVAL_MS;
  if (isDue && !cluster.isLoading && !document.hidden) loadMap(view.minutes);
  const width = $('map-diagram').offsetWidth, state = JSON.stringify([view, width]);
  if (state === cluster.drawn) return;
  cluster.drawn = state;
  drawControls(view);
  if (cluster.map) drawMap(cluster.map, view, width);
  else update($('map-scope'), cluster.error ? '' : 'Asking all nodes…');
}
function redrawMap(change) {
  Object.assign(cluster, change, { drawn: '' });
  draw();
}
async function loadMap(minutes) {
  Object.assign(cluster, { isLoading: true, minutes, map: minutes === cluster.minutes ? cluster.map : null });
  const path = 'cluster/map' + (minutes && '?' + new URLSearchParams({ minutes }));
  const result = await Promise.all([ask(path, MAP_TIMEOUT_MS), askNetworks()])
    .then(responses => ({ map: indexMap(...responses), error: null })).catch(error => ({ error }));
  redrawMap({ ...result, at: Date.now(), isLoading: false, areObjectsCurrent: false });
}
async function loadPolicies() {
  cluster.areObjectsCurrent = true;
  redrawMap({ objects: await ask('policy/objects', MAP_TIMEOUT_MS).catch(error => error) });
}

function drawControls(view) {
  const choices = workload => workload.networks.length ? workload.networks : [workload.group];
  const groups = new Set([...(cluster.map?.workloads ?? []).flatMap(choices), view.namespace].filter(Boolean));
  update($('map-namespace'), html('option', { value: '' }, `all ${TERMS.namespace}s`),
    ...[...groups].sort(natural).map(value => html('option', { value }, value)));
  for (const key of ['filter', 'namespace', 'minutes']) if ($('map-' + key).value !== view[key]) $('map-' + key).value = view[key];
  for (const key of SWITCHES) attributes($('map-' + key), { 'aria-pressed': !!view[key] });
  $('map-error').hidden = !cluster.error;
  text($('map-error'), cluster.error ? `The map cannot be updated (${cluster.error.message}).` : '');
}
function drawMap(map, view, width) {
  const connections = filterConnections(map.connections, view), focusedPart = document.activeElement.closest('section');
  update($('map-gaps'), ...mapGaps(map));
  update($('map-scope'), ...scopeLine(map, connections, view));
  drawDiagram(diagramOf(connections, view), width, view.select);
  // An arrow stands for the connections that match the filter, but stays selected if none does.
  const matching = findSelected(connections, view.select);
  const selection = matching?.verdict ? matching : findSelected(map.connections, view.select);
  if (policiesOf(selection).length && !cluster.areObjectsCurrent) loadPolicies();
  const [title, ...content] = mapDetail(selection, view, connections, cluster.objects);
  if ($('map-detail-title').textContent !== title) $('map-detail-part').scrollTop = 0;
  text($('map-detail-title'), title);
  updateItems($('map-detail'), ...content);
  drawConnections(connections, view.select);
  // If the focused element is gone, keep the focus in the same section.
  if (document.activeElement === document.body) focusedPart?.querySelector('h2[tabindex], [tabindex="0"]')?.focus({ preventScroll: true });
}
function scopeLine(map, connections, view) {
  const around = map.workloads.find(({ id }) => id === view.around), isNarrowed = view.filter || view.namespace || view.around || view.refused;
  const time = map.nodes.length ? ` From ${counted(map.nodes.length, 'node')} at ${clock(map.nodes[0].until)}.` : '';
  const isHidden = !view.routine && map.connections.some(({ ports }) => ports.some(({ routine }) => routine));
  const ends = endsOf(connections).filter(({ role }) => IS_KUBERNETES || ['pods', 'unnamed'].includes(role));
  return [around ? html('b', {}, `Around ${around.title}: `) : '',
    `${counted(ends.length, TERMS.workload)}, ${counted(connections.length, 'connection')}, `
      + `${connections.filter(isRefused).length.toLocaleString('en')} refused.`, html('span', { class: 'soft' }, time, isHidden ? ' ' + TERMS.routineHidden : ''), ' ',
    isNarrowed ? html('a', { id: 'map-all', href: mapLink({ minutes: view.minutes, routine: view.routine, select: view.select }) }, 'Show all') : ''];
}
function drawDiagram(diagram, width, selected) {
  const show = (element, about) => { updateItems($('map-diagram'), element); text($('map-legend'), about); };
  if (!diagram.arrows.length) return show(html('p', {}, 'No recorded connection matches.'), '');
  const groups = diagram.boxes.some(box => box.isGroup) ? ` The ${TERMS.workload}s are grouped by ${TERMS.namespace}: select one to show them.` : '';
  const drawing = graph(diagram, width, selected);
  if (drawing) return show(drawing, `Arrows lead from clients to servers. ${MARKS_LEGEND}${groups}`);
  const { element, omission } = matrix(diagram, selected);
  show(element, `Rows are clients, refused ones first; columns are servers. ${MARKS_LEGEND}${groups} ${omission}`);
}
function drawConnections(connections, selected) {
  const button = connection => html('button', { ...selectable('table', connection.id, selected), type: 'button',
    'aria-label': arrowAbout({ ...connection, parts: [connection] }) }, verdictMark(connection));
  const lines = connections.slice(0, MAX_TABLE_ROWS).map(connection => [button(connection), connection.client.title, connection.server.title,
    portList(connection), connection.count.toLocaleString('en'), clock(connection.last)]);
  const part = lines.length < connections.length ? `The first ${lines.length} of ` : '';
  text($('map-table-title'), part + counted(connections.length, 'connection'));
  updateItems($('map-table'), dataTable(['verdict', 'client', 'server', 'ports', 'count', 'last'], lines));
}

for (const part of ['map-diagram', 'map-detail', 'map-table']) listenToItems($(part), select => changeView({ select }));
$('map-view').addEventListener('keydown', ({ key, target }) => { if (key === 'Escape' && !target.matches('input')) changeView({ select: '' }); });
// Typing adds no entries to the browser's history.
$('map-filter').addEventListener('input', ({ target }) => location.replace(mapLink({ ...currentView(), filter: target.value })));
$('map-namespace').addEventListener('change', ({ target }) => changeView({ namespace: target.value, around: '' }));
$('map-minutes').addEventListener('change', ({ target }) => changeView({ minutes: target.value }));
for (const key of SWITCHES) $('map-' + key).addEventListener('click', () => changeView({ [key]: currentView()[key] ? '' : '1' }));
$('map-update').addEventListener('click', () => redrawMap({ at: 0 }));
