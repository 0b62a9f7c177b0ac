// Runs after the page's own script: selects and filters nodes by keyboard and mouse, and reports
// the results.
(async () => {
  const results = {};
  const until = async condition => { while (!condition()) await new Promise(done => setTimeout(done, 50)); };
  const nodes = () => [...document.querySelectorAll('#mesh .node')];
  const node = name => nodes().find(node => node.dataset.name === name);
  const title = () => document.getElementById('detail-title').textContent;
  const selected = async name => { await until(() => title() === name); return title(); };
  const press = key => document.activeElement.dispatchEvent(new KeyboardEvent('keydown', { key, bubbles: true }));
  const click = element => element.dispatchEvent(new MouseEvent('click', { bubbles: true }));
  await until(() => nodes().length);

  results.nodes = nodes().length;
  const tabStops = document.querySelectorAll('#mesh [tabindex="0"]');
  if (tabStops.length === 1) tabStops[0].focus();
  press('End');
  const last = document.activeElement.dataset.name;
  while (document.activeElement.dataset.name !== 'w002') {
    press('ArrowLeft');
    if (document.activeElement.dataset.name === last) break;
  }
  press('Enter');
  results.selectedByKey = await selected('w002');
  click(node('w150'));
  results.selectedByClick = await selected('w150');
  results.chart = document.querySelector('#detail .chart')?.getAttribute('aria-label').replace(/\d+ (?=of|samples)/g, '');
  click([...document.querySelectorAll('#rows button')].find(button => button.textContent === 'w001'));
  results.selectedInTable = await selected('w001');
  click(node('__proto__'));
  results.selectedMaliciousName = await selected('__proto__');

  press('Escape');
  await selected('n1 (this node)');
  results.ownDetails = ['applied to 3 pods', '7 packets in the last 10 seconds: __proto__', '192.0.2.1: established, BFD up, announced 10.32.1.0/24']
    .every(text => document.getElementById('detail').textContent.includes(text));
  results.pods = ['2 pods', '10.32.1.3, fd32::3', '__proto__/<img src=x', 'Deployment <img']
    .every(text => document.getElementById('pods-part').textContent.includes(text));
  document.getElementById('services').open = true;
  await until(() => document.querySelector('#services dd'));
  results.services = ['3 applied, 4 frontends, 5 endpoints, 1 problems', '80/TCP: 1 of 2 endpoints in use; 192.0.2.9 announced by <img', '> and BGP; <img', 'lists 2 more']
    .every(text => document.getElementById('detail').textContent.includes(text));

  const filter = document.getElementById('filter');
  filter.value = 'w01';
  filter.dispatchEvent(new Event('input'));
  results.filteredRows = document.querySelectorAll('#rows tr').length;
  results.filteredConnections = document.querySelectorAll('#mesh [data-way]').length;
  filter.value = '';
  filter.dispatchEvent(new Event('input'));
  click(document.getElementById('state-unreachable'));
  const states = [...document.querySelectorAll('#mesh [data-state]')].map(node => node.dataset.state);
  results.filteredByState = states.length > 0 && states.every(state => state === 'unreachable');

  await fetch('break');
  await until(() => !document.getElementById('stale').hidden);
  results.reportsStaleData = document.getElementById('stale').textContent.includes('Last update');
  results.owned = 'owned' in window;
  results.images = document.images.length;
  results.scripts = document.scripts.length;
  const output = document.createElement('pre');
  output.id = 'results';
  output.textContent = JSON.stringify(results);
  document.body.append(output);
})();
