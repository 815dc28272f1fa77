// Searches and sorts all rows in memory, and draws one page of them.

import { $, badge, clock, count, h, onClick, rate, show, span } from './dom.js';
import { underWay } from './overview.js';
import { worded } from './sites.js';

const pageSize = 12;
let way; // of the copy, if the clusters have names
let inWaves = false;
let unread = false; // the rows come from a ledger that can't be read now
let passing = false; // what blocks now ends by itself
let protection = new Map(); // says for each topic of zero_loss whether it is protected
const tones = { MIRRORING: 'good', synced: 'good', live: 'good', STOPPED: 'done', DETACHED: 'done', stopped: 'done', FAILED: 'bad', UNREADABLE: 'bad', gone: 'bad' };
// A state is what the ledger says. It is good news only if the partition has no trouble.
const toneOf = ({ state, trouble }) => (trouble ? (trouble.blocks && !passing ? 'bad' : 'warn') : tones[state] ?? 'warn');
const urgency = (row) => ['bad', 'warn', 'good', 'done'].indexOf(toneOf(row));

const text = (key, title, format = (s) => s) => ({ key, title, format });
const number = (key, title, format = count) => ({ key, title, format, numeric: true });
// After a failover these figures are not unknown, but meaningless.
const figure = (key, title, format = count) => number(key, title, (n, row) => (tones[row.state] === 'done' ? '–' : format(n)));
const state = text('state', 'State', (s, row) => [badge(toneOf(row), s), row.trouble && h('p.note', worded(row.trouble.title, way))]);
const mirror = { ...text('mirror'), get title() { return inWaves ? 'Wave' : 'Mirror'; } };
const lag = { ...figure('lag'), get title() { return way ? `Lag on ${inWaves ? 'the copy' : way.to}` : 'Lag here'; } };
const loss = [figure('loss_seconds', 'Loses at most', span), figure('loss_records', 'Records behind'), figure('bytes_per_second', 'Throughput', rate)];
const protectedBadge = (name) => protection.has(name) && (protection.get(name) ? badge('good', 'Protected') : badge('warn', 'Not protected'));
const topic = text('name', 'Topic', (name) => [h('button.name', { 'data-topic': name }, name), protectedBadge(name)]);
const columns = {
  Topics: [topic, state, ...loss, number('partitions', 'Partitions'), mirror],
  Partitions: [text('name', 'Partition'), state, ...loss, text('instance', 'Instance')],
  Groups: [text('name', 'Group'), state, figure('again', 'Would read again'), lag, number('partitions', 'Partitions'), mirror],
  Instances: [text('name', 'Instance'), state, number('partitions', 'Partitions'), text('started', 'Started', clock), text('address', 'Address'), text('version', 'Version')],
};

const rows = {}; // by tab, in the order of their names; missing until they are known
const view = { tab: 'Topics', sort: 'state', sign: 1, page: 0 };
let age = 0;

const unlessUnknown = (a, b, result) => (a < 0 || b < 0 ? -1 : result);

function topicsOf(partitions) {
  const topics = new Map();
  for (const p of partitions) {
    const t = topics.get(p.topic);
    if (!t) {
      topics.set(p.topic, { ...p, name: p.topic, partitions: 1 });
      continue;
    }
    t.partitions++;
    if (urgency(p) < urgency(t)) Object.assign(t, { state: p.state, trouble: p.trouble });
    t.loss_seconds = unlessUnknown(t.loss_seconds, p.loss_seconds, Math.max(t.loss_seconds, p.loss_seconds));
    for (const key of ['loss_records', 'bytes_per_second']) t[key] = unlessUnknown(t[key], p[key], t[key] + p[key]);
  }
  return [...topics.values()];
}

// tables is null if they could not be fetched.
export function setTables(tables) {
  age = tables?.age_seconds;
  rows.Partitions = tables?.partitions.map((p) => ({ ...p, name: `${p.topic}-${p.partition}` }));
  rows.Topics = tables && topicsOf(tables.partitions);
  rows.Groups = tables?.groups;
  draw();
}

export function setInstances(instances, copying, waves) {
  if (way && way.to !== copying?.to) setTables(null); // those rows are about the other direction
  [way, inWaves] = [copying, Boolean(waves)];
  rows.Instances = instances.map((i) => ({
    ...i, name: i.id, state: i.live ? 'live' : 'gone', partitions: rows.Partitions?.filter((p) => p.instance === i.id).length ?? -1,
  }));
  draw();
}

export function setProtection(verdict) {
  unread = verdict.mirrors.length > 0 && verdict.mirrors.every((m) => !m.states) && verdict.troubles.some((t) => t.kind === 'ledger');
  passing = underWay(verdict) && verdict.state !== 'ready';
  protection = new Map(verdict.zero_loss?.topics.map((t) => [t.topic, t.protected]));
  draw();
}

function matching(all) {
  const words = $('#search').value.toLowerCase().split(/\s+/).filter(Boolean);
  const texts = columns[view.tab].filter((c) => !c.numeric);
  const has = (row, word) => [...texts.map((c) => row[c.key]), worded(row.trouble?.title, way)].some((s) => s?.toLowerCase().includes(word));
  const found = all.filter((row) => words.every((word) => has(row, word)));
  if (view.sort === 'name') return view.sign > 0 ? found : found.reverse();
  const value = (row) => {
    if (view.sort === 'state') return urgency(row) + row.state;
    // An unknown figure may be the worst one.
    return row[view.sort] === -1 && tones[row.state] !== 'done' ? Infinity : row[view.sort];
  };
  return found.map((row) => [value(row), row]).sort(([a], [b]) => view.sign * ((a > b) - (a < b))).map(([, row]) => row);
}

function draw() {
  const unknown = (tab) => unread && !rows[tab]?.length;
  show($('#tabs'), Object.keys(columns).map((tab) =>
    h('button', { 'data-tab': tab, 'aria-pressed': String(tab === view.tab) }, tab, !unknown(tab) && rows[tab] && h('span.note', count(rows[tab].length)))));
  if (unknown(view.tab)) return show($('#table'), h('p.strip.note', worded('Not known until the ledger of the destination is read.', way)));
  if (!rows[view.tab]) return show($('#table'), h('p.strip.note', 'Waiting for Lockstep’s answer…'));
  const found = matching(rows[view.tab]);
  view.page = Math.max(0, Math.min(view.page, Math.ceil(found.length / pageSize) - 1));
  const first = view.page * pageSize;
  const page = found.slice(first, first + pageSize);
  const cells = (tag, content) => columns[view.tab].map((c) => h(c.numeric ? `${tag}.number` : tag, ...content(c)));
  const order = view.sign > 0 ? 'ascending' : 'descending';
  show($('#table'),
    h('div.scroll', h('table',
      h('thead', h('tr', cells('th', (c) => [{ 'aria-sort': c.key === view.sort && order }, h('button', { 'data-sort': c.key }, c.title)]))),
      h('tbody', page.map((row) => h('tr', cells('td', (c) => [c.format(row[c.key], row)])))))),
    h('div.bar',
      h('span.note.range', found.length ? `${count(first + 1)}–${count(first + page.length)} of ${count(found.length)}` : 'Nothing matches.'),
      h('span.note', age > 0 && `Other instances’ figures are up to ${span(age)} old.`),
      h('div.buttons',
        h('button', { 'data-page': -1, disabled: first === 0 }, 'Previous'),
        h('button', { 'data-page': 1, disabled: first + pageSize >= found.length }, 'Next'))));
}

function change(to) {
  Object.assign(view, { page: 0 }, to);
  draw();
}

$('#search').addEventListener('input', () => change({}));
onClick('tab', ({ tab }) => change({ tab, sort: 'state', sign: 1 }));
onClick('page', ({ page }) => change({ page: view.page + Number(page) }));
onClick('sort', ({ sort }) => {
  const largestFirst = columns[view.tab].find((c) => c.key === sort).numeric;
  change({ sort, sign: sort === view.sort ? -view.sign : largestFirst ? -1 : 1 });
});
onClick('topic', ({ topic }) => {
  $('#search').value = `${topic}-`;
  change({ tab: 'Partitions', sort: 'state', sign: 1 });
});
