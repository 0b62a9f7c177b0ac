// Keyboard navigation for the map's selectable items. Each list has one tab stop, and arrow keys
// move within it.
/** An item's attributes. `place` tells apart items that select the same thing. */
const selectable = (place, id, selected) => ({ id: `${place} ${id}`, 'data-select': id, 'aria-pressed': id === selected, tabindex: -1 });
const itemsOf = container => [...container.querySelectorAll('[data-select][id]')];

/** Like update(), but keeps the tab stop on the item with the same id. */
function updateItems(container, ...children) {
  const old = container.querySelector('[data-select][tabindex="0"]')?.id, items = itemsOf(html('div', {}, ...children));
  const stop = items.find(item => item.id === old) ?? items.find(item => item.getAttribute('aria-pressed') === 'true') ?? items[0];
  stop?.setAttribute('tabindex', 0);
  update(container, ...children);
}

function listenToItems(container, select) {
  container.addEventListener('click', ({ target }) => {
    const item = target.closest('[data-select]');
    if (!item) return;
    if (item.id) moveTabStop(container, item);
    select(item.dataset.select);
  });
  container.addEventListener('keydown', event => {
    const items = itemsOf(container), here = items.indexOf(event.target);
    if (here < 0 || event.altKey || event.ctrlKey || event.metaKey) return;
    const step = { ArrowRight: () => items[here + 1], ArrowLeft: () => items[here - 1], Home: () => items[0], End: () => items.at(-1),
      ArrowDown: () => nearestItem(items, event.target, 1), ArrowUp: () => nearestItem(items, event.target, -1) }[event.key];
    if (step) moveTabStop(container, step() ?? event.target).focus();
    else if (event.key === 'Enter' || event.key === ' ') select(event.target.dataset.select);
    else return;
    event.preventDefault();
  });
}
function moveTabStop(container, item) {
  container.querySelector('[data-select][tabindex="0"]')?.setAttribute('tabindex', -1);
  return attributes(item, { tabindex: 0 });
}
/** The nearest item below (`sign` 1) or above (-1) `from`, preferably in the same column. */
function nearestItem(items, from, sign) {
  const origin = from.getBoundingClientRect();
  const distances = items.map(item => {
    const { left, right, top, bottom } = item.getBoundingClientRect(), forward = sign > 0 ? top - origin.bottom : origin.top - bottom;
    const sideways = Math.max(0, left - origin.right + 1, origin.left - right + 1);
    return forward > -1 ? forward + 4 * sideways : Infinity;
  });
  const least = Math.min(...distances);
  return least < Infinity ? items[distances.indexOf(least)] : undefined;
}
