// The event list.
function line(event) {
  const when = new Date(event.at), item = html('li', {},
    html('time', { datetime: event.at, title: event.at }, when.toLocaleTimeString('en-GB')), ' ');
  const word = { good: '', note: 'note ', bad: 'BAD ' }[event.verdict] ?? '';
  item.append(html('span', { class: 'verdict ' + (event.verdict === 'bad' ? 'dead' : '') }, word),
    html('b', {}, event.object), ': ' + event.text + (event.count > 1 ? ` (${event.count} times)` : ''));
  if (event.remedy) item.append(html('span', { class: 'remedy' }, ...withCode(event.remedy)));
  return item;
}
/** Renders an event, with its effects in a collapsed section. */
function entry({ cause, effects }) {
  const item = line(cause), [last] = effects;
  if (last) item.append(folded(`effects-${cause.id}`, `${effects.length} more, last: ${last.object}: ${last.text}`,
    html('ol', {}, ...effects.map(line))));
  return item;
}
let displayed = '';
function list() {
  const now = JSON.stringify(events);
  if (now === displayed) return;
  displayed = now;
  const known = new Set(events.map(event => event.id)), entries = new Map();
  for (const event of [...events].reverse()) {
    const id = known.has(event.cause) ? event.cause : event.id;
    if (!entries.has(id)) entries.set(id, { effects: [] });
    if (id === event.id) entries.get(id).cause = event;
    else entries.get(id).effects.push(event);
  }
  replace($('events'), ...[...entries.values()].map(entry));
}
