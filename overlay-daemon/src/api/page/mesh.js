// The peer diagram: a star if all labels fit, otherwise tiles.
let layout = '', views = new Map(), columns = 1, at = '';
function view(name, all, ...children) {
  const node = svg('g', { class: 'node', role: 'button', tabindex: -1, 'data-name': name, ...all }, ...children);
  node.addEventListener('click', () => choose(name));
  return node;
}
function star(list, width) {
  const narrow = width < 600, height = narrow ? Math.max(360, width * 0.9) : Math.max(320, Math.min(560, width * (list.length < 3 ? 0.35 : 0.55)));
  const [cx, cy, rx, ry] = [width / 2, height / 2, width / 2 - (narrow ? 60 : 110), height / 2 - 50];
  attributes($('mesh'), { viewBox: `0 0 ${width} ${height}`, height });
  const ways = svg('g', {}), nodes = svg('g', {}), labels = svg('g', { id: 'labels' });
  list.forEach(([name], i) => {
    const angle = 2 * Math.PI * i / list.length - (narrow ? Math.PI / 2 : Math.PI);
    const [x, y] = [cx + rx * Math.cos(angle), cy + ry * Math.sin(angle)];
    const part = place => [cx + (x - cx) * place, cy + (y - cy) * place];
    const [mx, my] = part(0.6), line = svg('g', {});
    const one = svg('text', { class: 'halo', x: mx, y: my - 9 }), two = svg('text', { class: 'halo', x: mx, y: my + 18 });
    const crossing = svg('path', { class: 'mark dead', d: 'M-6-6l12 12M-6 6l12-12', transform: `translate(${part(0.83)})` });
    const route = svg('g', { 'data-way': name }, line);
    labels.append(one, two, crossing);
    const glyph = svg('g', {}), title = svg('title', {});
    const label = svg('text', { class: 'name halo', y: y < cy - 20 ? -24 : 30 });
    const node = view(name, { transform: `translate(${x} ${y})` },
      title, svg('circle', { class: 'ring', r: 19 }), glyph, label);
    ways.append(route);
    nodes.append(node);
    views.set(name, { node, paint(peer) {
      const kind = quality(peer);
      attributes(route, { class: kind });
      attributes(crossing, { visibility: kind === 'dead' ? 'visible' : 'hidden' });
      if (line.dataset.path !== peer.path) {
        line.dataset.path = peer.path;
        line.replaceChildren(...way(peer.path, `M${cx} ${cy}L${x} ${y}`));
      }
      text(one, `${peer.path === 'none' ? 'no path' : peer.path} · ${summary(peer)}`);
      text(two, has(peer.mtu) ? 'MTU ' + peer.mtu : '');
      paint(node, glyph, peer, kind);
      text(label, short(name, 22));
      text(title, spoken(name, peer));
    } });
  });
  const own = svg('text', { class: 'name', y: 5 }), wide = Math.min(200, Math.max(70, status.node.length * 9 + 24));
  const self = view(status.node, { transform: `translate(${cx} ${cy})` }, svg('title', {}),
    svg('rect', { class: 'fill self', x: -wide / 2, y: -18, width: wide, height: 36, rx: 6 }),
    svg('rect', { class: 'ring', x: -wide / 2 - 4, y: -22, width: wide + 8, height: 44, rx: 9 }), own);
  nodes.prepend(self);
  views.set(status.node, { node: self, paint() {
    text(own, short(status.node, 20));
    text(self.firstChild, 'this node');
    paintSelf(self);
  } });
  columns = 1;
  $('mesh').replaceChildren(ways, nodes, labels);
}
function tiles(list, width) {
  const least = 142, tall = 46;
  columns = Math.max(1, Math.floor(width / least));
  const wide = width / columns, most = Math.floor((wide - 44) / 8);
  const all = [[status.node, null], ...list];
  const height = Math.ceil(all.length / columns) * tall + 4;
  attributes($('mesh'), { viewBox: `0 0 ${width} ${height}`, height });
  const nodes = all.map(([name, first], i) => {
    const [x, y] = [(i % columns) * wide, Math.floor(i / columns) * tall];
    const line = svg('g', {}), glyph = svg('g', { transform: 'translate(18 21) scale(.8)' }), title = svg('title', {});
    const label = svg('text', { class: 'name left', x: 36, y: 17 }), about = svg('text', { class: 'left', x: 36, y: 32 });
    const node = view(name, { transform: `translate(${x} ${y})` }, title,
      svg('rect', { class: 'ring', x: 2, y: 1, width: wide - 5, height: tall - 2, rx: 5 }), line, glyph, label, about);
    text(label, short(name, most));
    if (!first) {
      glyph.append(svg('rect', { class: 'full', x: -10, y: -10, width: 20, height: 20, rx: 4 }));
      text(about, 'this node');
      text(title, name);
      views.set(name, { node, paint() { paintSelf(node); } });
    } else views.set(name, { node, paint(peer) {
      if (line.dataset.path !== peer.path) {
        line.dataset.path = peer.path;
        line.replaceChildren(...way(peer.path, `M36 39H${wide - 12}`));
      }
      text(about, summary(peer));
      text(title, spoken(name, peer));
      paint(node, glyph, peer, quality(peer));
    } });
    return node;
  });
  $('mesh').replaceChildren(...nodes);
}
function paint(node, glyph, peer, kind) {
  const name = node.dataset.name;
  attributes(node, { class: `node ${kind}${chosen === name ? ' chosen' : ''}`, 'aria-label': spoken(name, peer),
    'aria-pressed': chosen === name, 'data-state': peer.state });
  if (glyph.dataset.state !== peer.state) {
    glyph.dataset.state = peer.state;
    glyph.replaceChildren(...sign(peer.state));
  }
}
function paintSelf(node) {
  attributes(node, { class: 'node self' + (chosen === status.node ? ' chosen' : ''), 'aria-pressed': chosen === status.node,
    'aria-label': `${status.node}: this node, ${status.ready ? 'ready' : 'not ready'}` });
}
function mesh(list) {
  const width = Math.max(280, Math.floor($('mesh').parentElement.clientWidth - 24));
  const as = list.length <= (width < 600 ? 6 : 12) ? star : tiles;
  const wanted = JSON.stringify([as.name, width, status.node, list.map(([name]) => name)]);
  if (layout !== wanted) {
    const focused = document.activeElement?.closest?.('.node')?.dataset.name;
    layout = wanted;
    views = new Map();
    as(list, width);
    if (!views.has(at)) at = status.node;
    attributes(views.get(at).node, { tabindex: 0 });
    if (has(focused)) views.get(at).node.focus({ preventScroll: true });
  }
  for (const [name, one] of views) one.paint(status.peers[name]);
}
/** The diagram has one tab stop; arrow keys move between its nodes. */
function move(event) {
  const names = [...views.keys()].sort((a, b) => (b === status.node) - (a === status.node));
  const here = names.indexOf(at);
  const to = { ArrowRight: here + 1, ArrowLeft: here - 1, ArrowDown: here + columns, ArrowUp: here - columns,
    Home: 0, End: names.length - 1 }[event.key];
  if (event.key === 'Enter' || event.key === ' ') choose(at);
  else if (event.key === 'Escape') choose(status.node);
  else if (has(to) && names[to] !== undefined) {
    attributes(views.get(at).node, { tabindex: -1 });
    at = names[to];
    attributes(views.get(at).node, { tabindex: 0 }).focus();
  } else if (!has(to)) return;
  event.preventDefault();
}
function legend() {
  const entries = [...Object.entries(STATES).map(([state, about]) => [sign(state), state === 'established' ? 'fast' : 'self', `${state}: ${about}`]),
    ...Object.keys(PATHS).filter(path => path !== 'none').map(path => [way(path, 'M-16 0H16'), 'self', `${path}: ${PATHS[path]}`]),
    ...[['fast', 'under 1 ms'], ['mid', 'under 20 ms'], ['slow', '20 ms or more'], ['lossy', 'dashed line: probes are lost, or the daemon does not respond'],
      ['dead', 'dotted line: unreachable'], ['wait', 'thin dashed line: not known yet']].map(([kind, about]) => [way('direct', 'M-16 0H16'), kind, about])];
  attributes($('legend'), { viewBox: `0 0 480 ${entries.length * 30}`, height: entries.length * 30 });
  $('legend').replaceChildren(...entries.map(([drawn, kind, about], i) => svg('g', { transform: `translate(24 ${i * 30 + 16})` },
    svg('g', { class: kind }, ...drawn), text(svg('text', { class: 'left', x: 28, y: 4 }), about))));
}
