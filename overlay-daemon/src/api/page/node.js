// The node view: its data, header, filter and selection.
let status = null, events = [], pods = null, podNames = [], networks = [], services = null;
let sort = 'state', descending = false, only = '', chosen = '';

function shown() {
  const words = $('filter').value.toLowerCase().split(/\s+/).filter(Boolean);
  return Object.entries(status.peers).filter(([name, peer]) => {
    const about = [name, peer.state, peer.path, peer.endpoint, ...peer.pod_cidrs].join(' ').toLowerCase();
    return (!only || peer.state === only) && words.every(word => about.includes(word));
  }).sort(([a], [b]) => natural(a, b));
}
function head() {
  text($('title'), 'heddle on ' + status.node);
  const peers = Object.values(status.peers), lost = peers.filter(peer => quality(peer) === 'dead').length;
  const isGood = status.ready && !lost, reach = lost ? `, does not reach ${lost} of ${counted(peers.length, 'peer')}` : '';
  document.title = `${isGood ? '' : '✕ '}${status.node} – heddle`;
  attributes(text($('ready'), (status.ready ? 'ready' : 'not ready') + reach), { class: isGood ? 'fast' : 'dead' });
  update($('problems'), ...status.problems.map(problem => html('p', { class: 'problem' }, ...withCode(problem))));
}
function stateButtons() {
  const counts = {};
  for (const peer of Object.values(status.peers)) counts[peer.state] = (counts[peer.state] || 0) + 1;
  for (const state of WORST) {
    let chip = $('state-' + state);
    if (!chip && counts[state]) {
      chip = html('button', { id: 'state-' + state, type: 'button' });
      chip.addEventListener('click', () => { only = only === state ? '' : state; draw(); });
      $('states').append(chip, ' ');
    }
    if (!chip) continue;
    attributes(text(chip, `${counts[state] || 0} ${state}`), { 'aria-pressed': only === state });
    chip.hidden = !counts[state] && only !== state;
  }
}
function choose(name) {
  location.hash = 'node=' + encodeURIComponent(name);
}
function drawNode() {
  const peers = shown(), all = Object.keys(status.peers).length;
  stateButtons();
  text($('shown'), peers.length === all ? counted(all, 'peer') : `${peers.length} of ${all} peers`);
  mesh(peers);
  detail();
  table(peers);
  podTable();
  list();
}
