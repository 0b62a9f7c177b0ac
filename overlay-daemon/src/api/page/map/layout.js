// Positions for a layered drawing of a directed graph (Sugiyama's method). It does not access the
// document. Layers of boxes alternate with layers of labels, and an arrow has a slot in each layer
// that it crosses, so that nothing overlaps. Each namespace has a lane across all layers, if there
// is room.
const SWEEPS = 8;
/** The margin on each side of a namespace's lane. */
const LANE_MARGIN = 16;

/**
 * Returns the layers of slots, and for each arrow its slots from client to server. A slot has a
 * `box`, a `label`, or neither.
 */
function layered({ boxes, arrows }, hasLanes) {
  const ranks = rankBoxes(boxes, arrows), layers = [];
  const laneOf = box => hasLanes && box.namespace || '';
  const lanes = orderLanes(boxes, arrows, laneOf);
  const addSlot = (layer, content) => {
    const slot = { ...content, laneRank: lanes.indexOf(content.lane), layer, before: [], after: [] };
    (layers[layer] ??= []).push(slot);
    return slot;
  };
  const slots = new Map(boxes.map(box => [box, addSlot(2 * ranks.get(box), { box, lane: laneOf(box) })]));
  // Sort, so that the drawing doesn't depend on when the connections happened.
  const routes = arrows.toSorted((a, b) => natural(a.id, b.id)).map(arrow => {
    const ends = [slots.get(arrow.client), slots.get(arrow.server)], [low, high] = ends.toSorted((a, b) => a.layer - b.layer);
    const path = [low, addSlot(low.layer + 1, { label: arrow, lane: low.lane })];
    for (let layer = low.layer + 2; layer < high.layer; layer++) path.push(addSlot(layer, { lane: low.lane }));
    if (high !== low) path.push(high);
    path.slice(1).forEach((slot, i) => { slot.before.push(path[i]); path[i].after.push(slot); });
    return { arrow, path: high === low ? [...path, low] : low === ends[0] ? path : path.reverse() };
  });
  orderLayers(layers);
  return { layers, routes };
}

/** Orders the lanes: the largest first, each followed by the lanes that it shares arrows with. */
function orderLanes(boxes, arrows, laneOf) {
  const bySize = [...grouped(boxes, laneOf)].sort(([, a], [, b]) => b.length - a.length).map(([lane]) => lane), order = new Set();
  const pairs = arrows.map(({ client, server }) => [client, server].map(laneOf));
  const visit = lane => {
    if (order.has(lane)) return;
    order.add(lane);
    bySize.filter(other => pairs.some(pair => pair.includes(lane) && pair.includes(other))).forEach(visit);
  };
  bySize.forEach(visit);
  return [...order];
}

/** Ranks clients before their servers (except in cycles), and as close to them as possible. */
function rankBoxes(boxes, arrows) {
  const outgoing = grouped(arrows, ({ client }) => client), isServer = box => arrows.some(one => one.server === box && one.client !== box);
  const seen = new Set(), order = [];
  const visit = box => {
    if (seen.has(box)) return;
    seen.add(box);
    (outgoing.get(box) ?? []).map(({ server }) => server).sort(byName).forEach(visit);
    order.unshift(box);
  };
  boxes.toSorted((a, b) => isServer(a) - isServer(b)).forEach(visit);
  const neighbours = box => endsOf(arrows.filter(({ client, server }) => client === box || server === box)).filter(other => other !== box);
  const ranks = new Map();
  for (const box of order) ranks.set(box, Math.max(-1, ...neighbours(box).map(other => ranks.get(other) ?? -1)) + 1);
  for (const box of order.toReversed()) {
    const others = neighbours(box).map(other => ranks.get(other));
    if (others.length && others.every(rank => rank > ranks.get(box))) ranks.set(box, Math.min(...others) - 1);
  }
  return ranks;
}

const meanPlace = (slots, otherwise) => slots.length ? total(slots, slot => slot.place) / slots.length : otherwise;

/**
 * Reduces crossings by sorting each layer by its neighbours' mean position, in alternating forward
 * and backward sweeps.
 */
function orderLayers(layers) {
  const number = layer => layer.forEach((slot, i) => { slot.place = (i + 0.5) / layer.length; });
  layers.forEach(number);
  for (let sweep = SWEEPS; sweep >= 0; sweep--) {
    const [side, sequence] = sweep % 2 ? ['after', layers.toReversed()] : ['before', layers];
    for (const layer of sequence) {
      layer.sort((a, b) => a.laneRank - b.laneRank || meanPlace(a[side], a.place) - meanPlace(b[side], b.place));
      number(layer);
    }
  }
}

/**
 * Sets each slot's `place`, its centre within the layer. Slots keep their order and move close to
 * their neighbours. Returns the extent that all slots fit into.
 */
function placeSlots(layers, size) {
  let end = 0;
  const lanes = [...new Set(layers.flat().sort((a, b) => a.laneRank - b.laneRank).map(({ lane }) => lane))].map(name => {
    const parts = layers.map(layer => layer.filter(({ lane }) => lane === name)), margin = name ? LANE_MARGIN : 0;
    const start = end + margin, extent = Math.max(...parts.map(part => total(part, size)));
    end = start + extent + margin;
    return parts.map(slots => ({ slots, start, extent }));
  });
  for (const part of lanes.flat()) pack(part, part.slots.map(() => part.start + part.extent / 2), size);
  for (let sweep = 0; sweep < SWEEPS; sweep++)
    for (const part of lanes.flat()) pack(part, part.slots.map(slot => meanPlace([...slot.before, ...slot.after], slot.place)), size);
  return end;
}
/**
 * Places slots as close to the wanted positions as possible without overlap. Slots that would
 * overlap are merged into a block (pool adjacent violators algorithm).
 */
function pack({ slots: layer, start, extent }, wanted, size) {
  const blocks = [];
  let used = 0;
  const offsets = layer.map(slot => (used += size(slot)) - size(slot) / 2);
  offsets.forEach((offset, i) => {
    const block = { shift: wanted[i] - offset, length: 1 };
    while (blocks.length && blocks.at(-1).shift > block.shift) {
      const { shift, length } = blocks.pop();
      block.shift = (block.shift * block.length + shift * length) / (block.length + length);
      block.length += length;
    }
    blocks.push(block);
  });
  blocks.flatMap(({ shift, length }) => Array(length).fill(shift))
    .forEach((shift, i) => { layer[i].place = offsets[i] + Math.max(start, Math.min(start + extent - used, shift)); });
}
