// Positions for a layered drawing of a directed graph (Sugiyama's method). It does not access the document.
// Layers of boxes alternate with layers of labels, and an arrow has a slot in each layer that it crosses, so that nothing overlaps.
const SWEEPS = 8;

/** Returns the layers of slots, and for each arrow its slots from client to server. A slot has a `box`, a `label`, or neither. */
function layered({ boxes, arrows }) {
  const ranks = rankBoxes(boxes, arrows), layers = [];
  const addSlot = (layer, content) => {
    const slot = { ...content, layer, before: [], after: [] };
    (layers[layer] ??= []).push(slot);
    return slot;
  };
  const slots = new Map(boxes.map(box => [box, addSlot(2 * ranks.get(box), { box })]));
  // Sorted, so that the drawing does not change with the times of the connections.
  const routes = arrows.toSorted((a, b) => natural(a.id, b.id)).map(arrow => {
    const ends = [slots.get(arrow.client), slots.get(arrow.server)], [low, high] = ends.toSorted((a, b) => a.layer - b.layer);
    const path = [low, addSlot(low.layer + 1, { label: arrow })];
    for (let layer = low.layer + 2; layer < high.layer; layer++) path.push(addSlot(layer, {}));
    if (high !== low) path.push(high);
    path.slice(1).forEach((slot, i) => { slot.before.push(path[i]); path[i].after.push(slot); });
    return { arrow, path: high === low ? [...path, low] : low === ends[0] ? path : path.reverse() };
  });
  orderLayers(layers);
  return { layers, routes };
}

/** Clients come before their servers, except in cycles, and as close to them as possible. */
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

/** Reduces crossings: sorts each layer by the mean place of its neighbours, forwards and backwards in turn. */
function orderLayers(layers) {
  const number = layer => layer.forEach((slot, i) => { slot.place = (i + 0.5) / layer.length; });
  layers.forEach(number);
  for (let sweep = SWEEPS; sweep >= 0; sweep--) {
    const [side, sequence] = sweep % 2 ? ['after', layers.toReversed()] : ['before', layers];
    for (const layer of sequence) {
      layer.sort((a, b) => meanPlace(a[side], a.place) - meanPlace(b[side], b.place));
      number(layer);
    }
  }
}

/** Sets `place`, the centre of each slot within its layer: near its neighbours, in order, and within the extent, which is returned. */
function placeSlots(layers, size) {
  const extent = Math.max(...layers.map(layer => total(layer, size)));
  for (const layer of layers) pack(layer, layer.map(() => extent / 2), size, extent);
  for (let sweep = 0; sweep < SWEEPS; sweep++)
    for (const layer of layers) pack(layer, layer.map(slot => meanPlace([...slot.before, ...slot.after], slot.place)), size, extent);
  return extent;
}
/** The places nearest to the wanted ones without overlap: slots that would overlap join a block (pool adjacent violators). */
function pack(layer, wanted, size, extent) {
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
    .forEach((shift, i) => { layer[i].place = offsets[i] + Math.max(0, Math.min(extent - used, shift)); });
}
