// DOM and formatting helpers. Values are always set with text() or attributes(), never as HTML,
// because names come from other nodes.
const SVG = 'http://www.w3.org/2000/svg';
const $ = id => document.getElementById(id);
function text(element, value) {
  value = String(value);
  if (element.textContent !== value) element.textContent = value;
  return element;
}
function attributes(element, all) {
  for (const [name, value] of Object.entries(all))
    if (element.getAttribute(name) !== String(value)) element.setAttribute(name, value);
  return element;
}
function html(tag, all, ...children) {
  const element = attributes(document.createElement(tag), all);
  element.append(...children);
  return element;
}
function svg(tag, all, ...children) {
  const element = attributes(document.createElementNS(SVG, tag), all);
  element.append(...children);
  return element;
}
/** Replaces the content of an element. The focus stays on the element with the same id. */
function replace(element, ...children) {
  const { id } = document.activeElement;
  element.replaceChildren(...children);
  if (id && document.activeElement.id !== id) $(id)?.focus({ preventScroll: true });
}
/** A collapsible section. If it is open, it stays open when redrawn. */
function folded(id, title, content) {
  const open = $(id)?.open ? { open: '' } : {};
  return html('details', { id, ...open }, html('summary', { id: id + '-title' }, title), content);
}
const has = value => value !== null && value !== undefined;
const or = (value, unit = '') => has(value) ? value + unit : '–';
/** Shortens a name in the middle, because node names often differ only at the end. */
function short(name, most) {
  const letters = [...name];
  if (letters.length <= most) return name;
  const end = Math.ceil((most - 1) * 0.65);
  return letters.slice(0, most - 1 - end).join('') + '…' + letters.slice(-end).join('');
}
const natural = new Intl.Collator('en', { numeric: true }).compare;
/** Splits a message into child nodes, turning text between backticks into code elements. */
const withCode = message => message.split(/`([^`]+)`/).map((part, i) => i % 2 ? html('code', {}, part) : part);
function facts(pairs) {
  return html('dl', {}, ...pairs.flatMap(([name, value]) => [html('dt', {}, name), html('dd', {}, ...[value].flat())]));
}
/**
 * Like replace(), but does nothing if the content is unchanged, which keeps the user's text
 * selection.
 */
function update(element, ...children) {
  const old = [...element.childNodes], fresh = [...html('div', {}, ...children).childNodes];
  if (old.length !== fresh.length || !old.every((child, i) => child.isEqualNode(fresh[i]))) replace(element, ...fresh);
}
function dataTable(heads, lines) {
  return html('table', {}, html('thead', {}, html('tr', {}, ...heads.map(title => html('th', { scope: 'col' }, title)))),
    html('tbody', {}, ...lines.map(cells => html('tr', {}, ...cells.map(cell => html('td', {}, ...[cell].flat()))))));
}
const counted = (number, noun) => `${number.toLocaleString('en')} ${noun}${number === 1 ? '' : 's'}`;
/** Formats a timestamp as local time, with the date unless it is today. */
function clock(timestamp) {
  const when = new Date(timestamp), isToday = when.toDateString() === new Date().toDateString();
  return (isToday ? '' : when.toLocaleDateString('sv') + ' ') + when.toLocaleTimeString('en-GB');
}
/** Groups items by key. The groups are in order of first appearance. */
function grouped(items, key) {
  const groups = new Map();
  for (const item of items) (groups.get(key(item)) || groups.set(key(item), []).get(key(item))).push(item);
  return groups;
}
