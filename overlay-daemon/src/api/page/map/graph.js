// The map as boxes and arrows, from left to right or from top to bottom.
const MAX_GRAPH_BOXES = 30, MAX_GRAPH_ARROWS = 48;
/** Below this scale, the text is illegible. */
const MIN_SCALE = 0.8;
const BOX_SIZE = [148, 42], LABEL_SIZE = [92, 20], MARGIN = 26, ARROWHEAD = 9;
/** The space between layers, and between the slots of a layer. */
const MIN_GAP = 30, MAX_GAP = 110, PADDING = 8;
/** The axis along which the layers are placed, as an index into [x, y]. */
const RIGHTWARDS = 0, DOWNWARDS = 1;

/** Draws the graph, or returns null if the diagram is too large for this width. */
function graph(diagram, width, selected, hasLanes = true) {
  if (diagram.boxes.length > MAX_GRAPH_BOXES || diagram.arrows.length > MAX_GRAPH_ARROWS) return null;
  const { layers, routes } = layered(diagram, hasLanes);
  const needed = along => arrange(layers, along, width)[0];
  const along = needed(RIGHTWARDS) <= Math.max(width, needed(DOWNWARDS)) ? RIGHTWARDS : DOWNWARDS;
  const [wide, tall] = arrange(layers, along, width);
  if (wide * MIN_SCALE > width) return hasLanes ? graph(diagram, width, selected, false) : null;
  const isNear = arrow => [arrow.id, arrow.client.id, arrow.server.id].includes(selected);
  const drawn = routes.map(({ arrow, path }) => svg('g', { class: `arrow ${outcome(arrow)}${isNear(arrow) ? ' near' : ''}`, 'data-select': arrow.id },
    ...arrowLines(path, along)));
  const items = layers.flat().flatMap(slot => slot.box ? [graphBox(slot, selected)] : slot.label ? [graphLabel(slot, selected)] : []);
  return svg('svg', { viewBox: `0 0 ${wide} ${tall}`, height: Math.ceil(tall * Math.min(1, width / wide)),
    class: diagram.arrows.some(isNear) ? 'has-near' : '' },
  ...[...grouped(layers.flat().filter(slot => slot.box && slot.lane), slot => slot.lane)].map(namespaceFrame), ...drawn, ...items);
}
function namespaceFrame([name, slots]) {
  const edge = (axis, sign) => sign * (Math.max(...slots.map(({ centre }) => sign * centre[axis])) + BOX_SIZE[axis] / 2 + PADDING);
  const [x, y] = [edge(0, -1), edge(1, -1) - LANE_MARGIN];
  return svg('g', { class: 'namespace' }, svg('rect', { x, y, width: edge(0, 1) - x, height: edge(1, 1) - y, rx: 8 }),
    svg('text', { class: 'left', x: x + PADDING, y: y + LANE_MARGIN }, short(name, 20)));
}

/** Sets the `centre` of each slot and the `depth` of its layer. Returns width and height. */
function arrange(layers, along, width) {
  const point = (first, second) => along ? [second, first] : [first, second];
  const extent = placeSlots(layers, slot => PADDING + (slot.box ? BOX_SIZE[1 - along] + PADDING : slot.label ? LABEL_SIZE[1 - along] : 4));
  const depths = layers.map((_, i) => (i % 2 ? LABEL_SIZE : BOX_SIZE)[along]), filled = total(depths, depth => depth) + 2 * MARGIN;
  // Widen the gap for lines that would run almost parallel to a layer, which are hard to follow.
  const sideways = layer => Math.max(0, ...layer.flatMap(slot => slot.before.map(other => Math.abs(other.place - slot.place))));
  const gap = layer => Math.max(MIN_GAP, Math.min(MAX_GAP, Math.floor(along ? sideways(layer) / 5 : (width - filled) / (layers.length - 1))));
  let start = MARGIN;
  layers.forEach((layer, i) => {
    if (i) start += gap(layer);
    for (const slot of layer) Object.assign(slot, { centre: point(start + depths[i] / 2, MARGIN + slot.place), depth: depths[i] });
    start += depths[i];
  });
  return point(start + MARGIN, extent + 2 * MARGIN);
}

/** Returns a wide line as the mouse target, the visible line, and the arrowhead. */
function arrowLines(path, along) {
  const moved = (point, forward, sideways = 0) => point.map((value, axis) => value + (axis === along ? forward : sideways));
  const isLoop = path[0] === path.at(-1);
  /**
   * Where the line from a slot to its neighbour starts. A box's lines are spread along its side.
   */
  const exit = (slot, to, turn) => {
    const sign = Math.sign(to.layer - slot.layer), side = (sign > 0 ? slot.after : slot.before).toSorted((a, b) => a.place - b.place);
    const spread = slot.box ? ((side.indexOf(to) + 0.5) / side.length - 0.5) * (BOX_SIZE[1 - along] - 6) : 0;
    return moved(slot.centre, sign * slot.depth / 2, spread + (isLoop ? turn * 4 : 0));
  };
  let d = '', head = '';
  path.slice(1).forEach((slot, i) => {
    const sign = Math.sign(slot.layer - path[i].layer), from = exit(path[i], slot, -sign), tip = exit(slot, path[i], -sign);
    const to = slot.box ? moved(tip, -sign * ARROWHEAD) : tip, half = (to[along] - from[along]) / 2;
    d += `${i ? 'L' : 'M'}${from}C${moved(from, half)} ${moved(to, -half)} ${to}`;
    head = `M${tip}L${moved(to, 0, 4.5)}L${moved(to, 0, -4.5)}z`;
  });
  return [svg('path', { class: 'target', d }), svg('path', { class: 'line', d }), svg('path', { class: 'head', d: head })];
}

function graphItem({ centre }, [wide, tall], { id, about, kind, selected }, ...texts) {
  const frame = (name, grow) =>
    svg('rect', { class: name, x: -wide / 2 - grow, y: -tall / 2 - grow, width: wide + 2 * grow, height: tall + 2 * grow, rx: 5 + grow });
  return svg('g', { ...selectable('diagram', id, selected), role: 'button', 'aria-label': about, transform: `translate(${centre})`,
    class: `node ${kind}${id === selected ? ' chosen' : ''}` }, svg('title', {}, about), frame('ring', 3), frame('fill', 0), ...texts);
}
function graphBox(slot, selected) {
  const { box } = slot, kind = box.isGroup ? 'group' : box.role;
  return graphItem(slot, BOX_SIZE, { id: box.id, about: `${box.title}: ${boxAbout(box)}`, kind: 'box ' + kind, selected },
    svg('text', { class: 'name', y: -3 }, short(box.name, 16)), svg('text', { class: 'about', y: 13 }, short(!slot.lane && box.namespace || boxAbout(box), 20)));
}
function graphLabel(slot, selected) {
  const arrow = slot.label, ports = arrowPorts(arrow), names = ports.map(port => port.replace('/TCP', '').replace('protocol', 'IP')).join(', ');
  const isShort = names.length <= 8 || ports.length === 1;
  return graphItem(slot, LABEL_SIZE, { id: arrow.id, about: arrowAbout(arrow), kind: 'label ' + outcome(arrow), selected },
    svg('text', { y: 4 }, `${MARKS[outcome(arrow)]} ${isShort ? names : counted(ports.length, 'port')}`));
}
