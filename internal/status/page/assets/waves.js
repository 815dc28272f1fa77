// Draws applications and topics in the waves that `lockstep waves` proposes. Hundreds of lines would hide everything, so a
// large graph shows only those of the wave that is chosen.

import { $, badge, count, h, onClick, plural, show, span } from './dom.js';

const fewLines = 40;
let proposals = [];
let chosen = ''; // the key of a wave

const keyOf = (p, wave) => `${p.mirror}/${wave.name}`;
const rest = (p) => ({ name: p.mirror, step: Infinity, applications: [], topics: p.rest ?? [] });
const wavesOf = (p) => [...(p.waves ?? []), ...(p.rest?.length ? [rest(p)] : [])].map((w) => ({ ...w, key: keyOf(p, w), topics: w.topics ?? [] }));

// Each line leads from a wave's topic to another wave that reads it.
function linesOf(waves) {
  const home = new Map(waves.flatMap((w) => w.topics.map((topic) => [topic, w])));
  return waves.flatMap((to) => [...new Set(to.applications.flatMap((a) => a.reads ?? []))]
    .map((topic) => ({ topic, from: home.get(topic), to }))
    .filter(({ from }) => from && from !== to));
}

function box(wave, near, words) {
  const found = (name) => words && name.toLowerCase().includes(words);
  const chip = (kind, name, marked) => h(`span.chip.${kind}${found(name) ? '.found' : ''}${marked ? '.holder' : ''}`, kind === 'topic' ? { 'data-node': name } : {}, name || '(no id)');
  const lit = near ? near.has(wave.key) : !words || wave.topics.some(found) || wave.applications.some((a) => found(a.name));
  return h(`button.wave${lit ? '' : '.dim'}`, { 'data-wave': wave.key, 'aria-pressed': wave.key === chosen ? 'true' : 'false' },
    wave.applications.map((a) => chip(a.asleep ? 'app.asleep' : 'app', a.name, wave.holder?.application === a.name)),
    wave.topics.map((topic) => chip('topic', topic, wave.holder?.topic === topic)),
    wave.holder && h('span.why', `${count(wave.applications.length)} applications move together. Without ${wave.holder.topic ?? wave.holder.application}, the largest part would have ${count(wave.holder.largest)}.`));
}

function heading(step, waves) {
  if (step === 0) return badge('done', 'Moved');
  return [h('span.role', step === Infinity ? 'Last' : `Step ${step}`), h('span.note', step === Infinity ? 'no writer seen' : plural(waves.length, 'wave'))];
}

function details(wave, lines) {
  const list = (what, names) => names.length > 0 && [` ${what} `, h('b', [...new Set(names)].join(', ')), '.'];
  return [h('b', wave.name), wave.step === 0 ? ' has moved.' : '.',
    list('It reads', lines.filter((l) => l.to === wave).map((l) => l.topic)),
    list('Its topics are read by', lines.filter((l) => l.from === wave).map((l) => l.to.name)),
    list('It has clients that can’t be told apart:', wave.applications.flatMap((a) => a.vague ?? []))];
}

function drawLines(graph, lines) {
  const origin = graph.getBoundingClientRect();
  const places = (attribute) => new Map([...graph.querySelectorAll(`[${attribute}]`)].map((el) => [el.getAttribute(attribute), el]));
  const [topics, waves] = [places('data-node'), places('data-wave')];
  show(graph.querySelector('svg'), lines.filter(({ from, to }) => from.step !== to.step).map(({ topic, to }) => { // within a row it would cross the names
    const [a, b] = [topics.get(topic).getBoundingClientRect(), waves.get(to.key).getBoundingClientRect()];
    const [x, y, u, v] = [a.x + a.width / 2 - origin.x, a.top - origin.y, b.x + b.width / 2 - origin.x, b.bottom - origin.y];
    const bend = Math.max(14, (y - v) / 2);
    return h('path', { d: `M${x} ${y}C${x} ${y - bend} ${u} ${v + bend} ${u} ${v}m-4 6l4-6l4 6` });
  }));
}

function draw() {
  const words = $('#wave-search').value.trim().toLowerCase();
  $('#waves').hidden = proposals.length === 0;
  const drawn = proposals.map((p) => {
    const waves = wavesOf(p);
    const [lines, wave] = [linesOf(waves), waves.find((w) => w.key === chosen)];
    const own = lines.filter((l) => l.from === wave || l.to === wave);
    const near = wave && new Set([wave.key, ...own.flatMap((l) => [l.from.key, l.to.key])]);
    const apps = (some) => some.reduce((n, w) => n + w.applications.length, 0);
    const summary = `${count(apps(waves.filter((w) => w.step === 0)))} of ${plural(apps(waves), 'application')} of ${p.mirror} have moved. The fronts have watched for ${span((new Date(p.at) - new Date(p.since)) / 1000)}.`;
    return {
      lines: wave || lines.length > fewLines ? own : lines,
      element: h('div', h('p.strip.chosen', wave ? details(wave, lines) : [summary, h('span.note', ' Choose a wave to see what it reads and who reads it.')]),
        (p.warnings ?? []).map((text) => h('p.strip', badge('warn', 'Incomplete'), ' ', text)),
        h('div.graph', h('svg', { 'aria-hidden': 'true' }),
          [...Map.groupBy(waves, (w) => w.step)].map(([step, some]) => h(`div.step${step === 0 ? '.moved' : ''}`, h('div', heading(step, some)), h('div', some.map((w) => box(w, near, words))))))),
    };
  });
  show($('#graphs'), drawn.map((d) => d.element));
  $('#graphs').querySelectorAll('.graph').forEach((graph, i) => drawLines(graph, drawn[i].lines));
}

// answer is null if it could not be fetched.
export function setWaves(answer) {
  proposals = answer?.mirrors.filter((p) => p.watching) ?? [];
  draw();
}

onClick('wave', ({ wave }) => {
  chosen = wave === chosen ? '' : wave;
  draw();
});
$('#wave-search').addEventListener('input', () => {
  chosen = '';
  draw();
});
addEventListener('resize', draw);
