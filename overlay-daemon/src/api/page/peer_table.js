// The peer table.
const COLUMNS = {
  peer: ['', ([name]) => name, ([name]) => name],
  state: ['', ([, peer]) => peer.state, ([, peer]) => String(WORST.indexOf(peer.state))],
  path: ['', ([, peer]) => peer.relay ? `through ${peer.relay.node}` : peer.path],
  RTT: ['', ([, peer]) => rtt(peer.rtt_us), ([, peer]) => String(peer.rtt_us ?? '')],
  loss: ['', ([, peer]) => or(peer.loss_percent, ' %')],
  MTU: ['', ([, peer]) => or(peer.mtu)],
  endpoint: ['wide', ([, peer]) => or(peer.endpoint)],
  [`${TERMS.cidr}s`]: ['wide', ([, peer]) => peer.pod_cidrs.join(', ') || '–'],
};
for (const [title, [kind]] of Object.entries(COLUMNS)) {
  const button = html('button', { type: 'button' }, title);
  button.addEventListener('click', () => { descending = sort === title && !descending; sort = title; draw(); });
  $('heads').append(html('th', { scope: 'col', class: kind }, button));
}
const rows = new Map();
function table(list) {
  const [, value, key = value] = COLUMNS[sort];
  const ordered = [...list].sort((a, b) => (descending ? -1 : 1) * natural(key(a), key(b)));
  [...$('heads').children].forEach((head, i) => attributes(head, { 'aria-sort':
    Object.keys(COLUMNS)[i] !== sort ? 'none' : descending ? 'descending' : 'ascending' }));
  for (const name of rows.keys()) if (!ordered.some(([other]) => other === name)) { rows.get(name).remove(); rows.delete(name); }
  ordered.forEach(([name, peer], place) => {
    let row = rows.get(name);
    if (!row) {
      row = html('tr', {}, ...Object.entries(COLUMNS).map(([, [kind]]) => html('td', { class: kind })));
      const button = html('button', { type: 'button', title: name }, name);
      button.addEventListener('click', () => choose(name));
      row.firstChild.append(button);
      rows.set(name, row);
    }
    Object.values(COLUMNS).forEach(([, cell], i) => { if (i) text(row.children[i], cell([name, peer])); });
    // A slow round trip colours only the RTT column, not the state.
    const isSound = peer.state === 'established' && !peer.loss_percent;
    attributes(row.children[1], { class: isSound ? 'fast' : quality(peer) });
    attributes(row.children[3], { class: isSound ? quality(peer) : '' });
    if ($('rows').children[place] !== row) $('rows').insertBefore(row, $('rows').children[place] || null);
  });
}
