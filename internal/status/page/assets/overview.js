// Draws the verdict, the troubles, the mirrors and the events.

import { $, badge, capital, clock, command, count, examples, h, icon, plural, rate, show, span } from './dom.js';
import { chosenOf, moveCard, onChoice } from './move.js';
import { wayOf, worded } from './sites.js';

const names = { starting: 'Starting', copying: 'Copying', ready: 'Ready', gone: 'Source unreachable', failed_over: 'Failed over', moved: 'Moved', not_ready: 'Not ready' };

// All that keeps such a verdict from being ready ends by itself.
export const underWay = (v) => !v.serious && ['starting', 'copying', 'moved'].includes(v.situation);

// Only a ready copy is green. After a failover at two sites the clients work, but there is no copy.
function toneOf(v) {
  if (!names[v.situation]) return 'unknown';
  if (v.serious) return 'bad';
  if (v.state === 'ready') return v.troubles?.length ? 'warn' : 'good';
  if (v.state === 'failed_over') return 'done';
  return underWay(v) ? 'busy' : 'warn';
}

function nameOf(v, standing) {
  if (standing?.disputed) return 'Both take writes';
  return standing && v.situation === 'gone' ? v.headline.replace(/ for [\d.]+ \w+$/, '') : names[v.situation] ?? 'Not known';
}

// standing describes the clusters of an installation at two sites.
export function showVerdict(v, action, standing) {
  const tone = toneOf(v);
  const [head] = v.text.split(':');
  // Splitting by a group puts the figures at the odd places.
  const rest = v.text.slice(head.length + 1).split(/(\b\d[\d.]* (?:s|min|h|records?)\b)/);
  document.title = `${head} · Lockstep`;
  show($('#announce'), nameOf(v, standing), v.serious && ', serious');
  show($('#verdict'), h(`section.card.verdict.${tone}`, { 'data-state': v.state, 'data-situation': v.situation ?? false },
    icon(tone),
    h('div',
      h('p.role', 'Where you are'),
      h('h1', h('span.head', head, h('span.unseen', ':')), rest.map((part, i) => (i % 2 ? h('b', part) : part))),
      standing && !standing.disputed && !(standing.shut && v.situation === 'starting') && !v.text.includes('the clients are on') && h('p.clients',
        standing.apart ? [`The clients of ${examples(standing.apart.slice(0, 5), standing.apart.length)} are on `, h('b', wayOf(standing).to), ', and the others on '] : 'The clients are on ',
        h('b', standing.in_use), '.'),
      v.zero_loss && h('p.clients', { 'data-kind': 'zero-loss' }, v.zero_loss.text)),
    v.next && h('div.advice', h('p', h('b', 'Next: '), v.next.text), command(v.next.command), action)));
}

export function showOverview(o, mayAct) {
  const v = o.verdict;
  const gone = mayAct && v.mirrors.find((m) => m.state === 'source_gone');
  const rescue = gone && offers(o, gone).find(({ action }) => action === 'lost' || action === 'stop');
  showVerdict(v, rescue && button(rescue, gone, '.primary'), o.clusters);
  show($('#troubles'), v.troubles.length > 0 && h('div.card',
    h('h2.bar', underWay(v) && v.troubles.every((t) => t.blocks) ? 'Under way' : 'Needs attention'),
    v.troubles.map((t) => trouble(t, underWay(v), v.mirrors.length > 1 || Boolean(o.waves)))));
  showMirrors(o, mayAct);
  onChoice(() => showMirrors(o, mayAct));
  show($('#events'), o.events.length ? o.events.map(event) : h('li.note', 'Nothing has happened yet.'));
}

// A mirror with waves has a line for each, and below those the card of the one that is chosen.
function showMirrors(o, mayAct) {
  const { mirrors } = o.verdict;
  const verdictOf = (w) => mirrors.find((m) => m.name === w.name);
  const switchOf = (w) => mayAct && offers(o, verdictOf(w) ?? w).filter(isSwitch).map((offer) => button(offer, w));
  show($('#mirrors'),
    [...Map.groupBy(o.waves ?? [], (w) => w.mirror).values()].map((waves) => {
      const w = chosenOf(waves);
      return [moveCard(waves, switchOf), verdictOf(w) ? mirror(o, verdictOf(w), mayAct, w) : readers(o, w)];
    }),
    mirrors.filter((m) => !o.waves?.some((w) => w.name === m.name)).map((m) => mirror(o, m, mayAct)));
}

const isSwitch = ({ action }) => action === 'switch' || action === 'back';
const frontOf = (o, m) => o.switches.find((c) => c.mirror === m.name);
const labels = { pause: 'Pause', resume: 'Resume', stop: 'Fail over', start: 'Fail back', lost: 'Fail over', switch: 'Switch', back: 'Switch back' };
const pairLabels = { start: 'Bring * in step', lost: 'Fail over to *', switch: 'Switch to *', back: 'Switch back to *', keep: 'Keep the clients on *' };
// If an action has a way, its label names the cluster that it leads to.
export const labelOf = (action, way) => (way && pairLabels[action]?.replace('*', action === 'back' ? way.from : way.to)) || labels[action];
const button = ({ action, way }, m, style = '') => h(`button${style}`,
  { 'data-action': action, 'data-mirror': m.name, 'data-from': way?.from ?? false, 'data-to': way?.to ?? false }, `${labelOf(action, way)}…`);

// Only Lockstep knows what it would refuse, so the page offers what it lists, and a switch that its check allows.
function offers(o, m) {
  const [front, way] = [frontOf(o, m), wayOf(o.clusters, m.name)];
  if (o.clusters?.disputed) {
    const all = o.clusters.clusters;
    return all.flatMap((c, i) => (c.readable ? { action: 'keep', way: { from: all[1 - i].name, to: c.name } } : []));
  }
  if (way && copyUnread(o, m)) return []; // each needs the ledger of the copy
  // Topics that were never mirrored into a cluster are not in its ledger, so Lockstep lists no verb for them.
  const verbs = o.clusters?.clusters.some((c) => c.name === way.to && c.unfenced) && m.state !== 'source_gone' ? ['start'] : o.verbs[m.name] ?? [];
  const lost = front && !front.back && m.state === 'source_gone';
  const move = lost ? 'lost' : front?.ready && (front.back ? 'back' : 'switch');
  return [...verbs.map((action) => ({ action, way })), move && { action: move, way: way ?? o.way }].filter(Boolean);
}

const trouble = (t, passes, several) => h('article.trouble', { 'data-kind': t.kind },
  h('div',
    h('h3', t.blocks ? badge(passes ? 'busy' : 'bad', passes ? 'Under way' : 'Serious') : badge('warn', 'Warning'), capital(t.title), several && t.mirror && ` (${t.mirror})`),
    h('p.cause', capital(t.cause)),
    t.where && h('p.note', examples(t.where, t.count))),
  h('div', t.remedy && h('p.note', t.remedy), command(t.command)));

const event = (e) => h('li', { 'data-kind': e.kind },
  h('time.note', clock(e.at), e.mirror && ` · ${e.mirror}`),
  h('p', e.text),
  e.topics && h('p.note', `${plural(e.partitions, 'partition')}${e.topics.length < 3 ? ' of' : ', among them'} ${e.topics.join(', ')}`));

function heading(name, wave) {
  if (!wave) return h('h2', h('span.note', 'Mirror '), name);
  return h('h2', h('span.note', wave.mirror === name ? 'The rest of ' : 'Wave '), name);
}

function check(o, m) {
  const front = frontOf(o, m);
  if (front && m.situation === 'gone') return h('p.strip.note', front.verdict);
  return front && h('div.strip', h('h3', front.verdict), h('p.note', `Checked at ${clock(front.at)}.`), gates(front, wayOf(o.clusters, m.name) ?? o.way));
}

// Deleted topics are no problem, but somebody may have deleted them by accident.
const hiddenTopics = (m) => m.hidden_topics > 0 && h('p.strip.note', { 'data-kind': 'hidden-topics' },
  `The records of ${plural(m.hidden_topics, 'deleted topic')} can be recovered: `,
  h('code', 'lockstep diverged list --deleted'));

// A wave without topics has nothing to lose, and so no verdict.
const readers = (o, w) => h('article.card.mirror', h('div.bar', heading(w.name, w), w.copy === 'no_topics' && h('span.note', 'has no topics')), check(o, w));

// wave is its line among the waves, if it has one. That line has the button for a switch.
function mirror(o, m, mayAct, wave) {
  const drill = o.drills.find((d) => d.mirror === m.name);
  const over = m.state === 'failed_over';
  const chartOf = (key, title, now, scale) => chart(o.history[m.name] ?? [], key, title, over && !o.clusters ? 'failed over' : scale.format(now), scale);
  return h('article.card.mirror',
    h('div.bar',
      heading(m.name, wave),
      badge(toneOf(m), nameOf(m, o.clusters)),
      mayAct && h('div.buttons', offers(o, m).filter((offer) => !wave || !isSwitch(offer)).map((offer) => button(offer, m)))),
    o.verdict.mirrors.length > 1 && h('p.strip', m.text),
    o.clusters ? bothSites(o, m) : flow(o, m, over),
    h('div.charts', chartOf('rate', 'Throughput', m.bytes_per_second, rates), chartOf('loss', 'Lag: what a failover loses at most', m.loss_seconds, times)),
    check(o, m),
    hiddenTopics(m),
    (drill || m.state === 'ready') && h('p.strip.drill', drill
      ? [badge(drill.passed ? 'good' : 'warn', drill.passed ? 'Drill passed' : 'Drill failed'), ` ${clock(drill.at)}: ${drill.text}`]
      : h('span.note', 'This failover has never been rehearsed. ', h('code', o.clusters && !wave ? 'lockstep drill' : `lockstep drill --mirror ${m.name}`), ' does that while clients go on.')));
}

const hasTrouble = (o, m, kind) => o.verdict.troubles.some((t) => (t.mirror ?? m.name) === m.name && t.kind === kind);
// Without the ledger of the copy, no partition is known.
const copyUnread = (o, m) => hasTrouble(o, m, 'ledger') && !m.states;
const node = (role, name, note, ...more) => h('div.node', h('span.role', role), h('strong', { title: name }, name), h('span.note', note), more);
const arrow = (broken, text) => (broken ? h('div.link.off.bad', h('span', icon('bad'), broken)) : h('div.link', h('span', text)));
const idle = (text) => h('div.link.off', h('span', text));
const heard = (m) => (m.source_unheard_seconds < 0 ? 'last answer unknown' : `heard ${span(m.source_unheard_seconds)} ago`);
const behind = (m) => (m.loss_records < 0 ? 'lag unknown' : `${m.at_least ? '≥ ' : ''}${plural(m.loss_records, 'record')} behind`);
const lockstep = (o, m) => node('Lockstep', hasTrouble(o, m, 'ledger') ? o.instance : plural(o.instances.filter((i) => i.live).length, 'instance'),
  Object.entries(m.states ?? {}).map(([state, n]) => `${count(n)} ${state}`).join(', ') + (hasTrouble(o, m, 'source_gone') ? ', but nothing arrives' : ''));

function flow(o, m, over) {
  const has = (kind) => hasTrouble(o, m, kind);
  const link = (broken, text) => (over ? idle('failed over') : arrow(broken, text));
  const topics = [m.topics > 0 && `${plural(m.topics, 'topic')} read-only`, m.stopped_topics > 0 && `${plural(m.stopped_topics, 'topic')} writable`];
  return h('div.flow',
    node(o.way?.from ?? 'Source', o.sources[m.name] ?? 'not configured here', over ? 'no longer mirrored' : heard(m)),
    link(has('source_gone') ? 'no answer' : has('source_error') && 'errors', rate(m.bytes_per_second)),
    lockstep(o, m),
    link(has('ledger') ? 'no answer' : has('destination_error') && 'errors', behind(m)),
    node(o.way?.to ?? 'Destination', o.destination, topics.filter(Boolean).join(', ')));
}

// Each cluster keeps its place, and the arrows turn round at a switch.
function bothSites(o, m) {
  const { clusters, disputed } = o.clusters;
  const inUse = wayOf(o.clusters, m.name).from;
  const has = (kind) => hasTrouble(o, m, kind);
  const sides = clusters.map((c) => {
    const used = c.name === inUse;
    // The mirror notices a silent cluster some seconds before the reading of its ledger expires.
    const unread = !c.readable || (used ? has('source_gone') : copyUnread(o, m));
    const away = unread && m.situation !== 'starting';
    const copying = !disputed && m.partitions > 0;
    const errors = has(used ? 'source_error' : 'destination_error') && 'errors';
    const role = disputed ? 'Takes writes' : used ? 'Has the clients' : copying ? 'Holds the copy' : 'Has no clients';
    const box = node(role, c.name, c.name === o.clusters.in_use ? o.sources[m.name] : o.destination, h('p.marks',
      unread && (away ? badge('bad', 'Can’t be read') : badge('busy', 'Not read yet')),
      disputed && c.claimed && badge('bad', `In use since ${clock(c.claimed)}`),
      !away && !disputed && c.unfenced && badge('warn', 'Waits for a failback')));
    box.dataset.cluster = c.name;
    if (used || disputed) box.classList.add('used', away || disputed || has('clients_refused') ? 'bad' : unread ? 'busy' : 'good');
    return { box, link: away || copying ? arrow(away ? 'no answer' : errors, used ? rate(m.bytes_per_second) : behind(m)) : idle('nothing is copied') };
  });
  const turn = disputed ? '.still' : inUse === clusters[1].name ? '.back' : '';
  return h(`div.flow${turn}`, sides[0].box, sides[0].link, lockstep(o, m), sides[1].link, sides[1].box);
}

const gate = (way) => (g) => h('li',
  badge({ ok: 'good', warning: 'warn' }[g.level] ?? 'bad', g.level),
  h('div', h('b', `${{ source: way?.from, destination: way?.to }[g.name] ?? capital(g.name)}: `), worded(g.text, way, g.commands), g.remedy && h('p.note', capital(worded(g.remedy, way, g.commands)))));

// What has passed is folded away, so that what has not stands out.
export function gates(result, way) {
  const [no, warning, ok] = ['no', 'warning', 'ok'].map((level) => (result.gates ?? []).filter((g) => g.level === level).map(gate(way)));
  return h('div',
    h('ul.gates', no, warning),
    ok.length > 0 && h('details.passed', h('summary', badge('good', `${plural(ok.length, 'check')} passed`)), h('ul.gates', ok)));
}

// A scale ends at the first of its round values that holds the peak. Half of each is a round value too.
const rates = { format: rate, tops: [3, 4, 5, 6, 7, 8, 9, 10, 11].flatMap((power) => [1, 2, 4].map((n) => n * 10 ** power)) };
const times = { format: span, tops: [1, 2, 4, 10, 20, 60, 120, 240, 600, 1200, 3600, 7200, 21_600, 86_400] };

// Draws up to an hour. A time without a figure is a gap in the line, never a zero.
function chart(points, key, title, value, { format, tops }) {
  const step = 10;
  const end = points.at(-1)?.t ?? 0;
  const minutes = [1, 2, 4, 10, 30].find((n) => end - (points[0]?.t ?? 0) <= 60 * n) ?? 60;
  const peak = Math.max(-1, ...points.map((p) => p[key]));
  const top = tops.find((n) => n >= peak) ?? peak;
  const x = (p) => (600 - ((end - p.t) * 10) / minutes).toFixed(1);
  const y = (p) => (100 - (100 * p[key]) / top).toFixed(1);
  const runs = [];
  for (const p of points.filter((q) => q[key] >= 0)) {
    if (runs.at(-1)?.at(-1).t === p.t - step) runs.at(-1).push(p);
    else runs.push([p]);
  }
  const line = (run) => `M${run.map((p) => `${x(p)} ${y(p)}`).join('L')}h0`;
  return h('figure',
    h('figcaption', h('span.role', title), h('strong', value), h('span.note', `peak ${format(peak)}`)),
    h('div.axis.values.note', [format(top), format(top / 2), '0'].map((label) => h('span', label))),
    h('svg', { viewBox: '0 0 600 100', preserveAspectRatio: 'none', role: 'img', 'aria-label': `${title}, last ${minutes} min` },
      h('path.grid', { d: 'M0 0H600M0 50H600M0 100H600' }),
      h('path.area', { d: runs.map((run) => `${line(run)}V100H${x(run[0])}z`).join('') }),
      h('path.line', { d: runs.map(line).join('') })),
    h('div.axis.times.note', [`${minutes} min ago`, `${minutes > 1 ? `${minutes / 2} min` : '30 s'} ago`, 'now'].map((label) => h('span', label))));
}
