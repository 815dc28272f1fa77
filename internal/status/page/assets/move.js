// Draws a move in waves, with one line for each. Clients choose their ids, so those only ever become text.

import { badge, clock, count, h, onClick, plural, span } from './dom.js';

let chosen = ''; // the name of a wave
let redraw = () => {};

export const onChoice = (f) => { redraw = f; };
// Until somebody chooses, it is the mirror's own line, or else the first that has topics.
export const chosenOf = (waves) => waves.find((w) => w.name === chosen)
  ?? [waves.at(-1), ...waves].find((w) => w.copy !== 'no_topics') ?? waves.at(-1);

onClick('line', ({ line }) => {
  chosen = line;
  redraw();
  document.querySelector('.move:has([aria-pressed="true"]) + .mirror')?.scrollIntoView({ block: 'nearest' });
});

function lag(w) {
  if (w.copy !== 'copied') return h('span.note', w.copy === 'no_topics' ? 'no topics' : 'not copied');
  return [span(w.loss_seconds), w.loss_records > 0 && h('span.note', ` ${w.at_least ? '≥ ' : ''}${plural(w.loss_records, 'record')}`)];
}

function couldMove(w) {
  if (w.can_move === 'yes' && w.unknowns) {
    const but = `but it is not known ${w.unknowns.join(', nor ')}`;
    return [badge('warn', w.moved ? 'Yes, back' : 'Yes'), h('span.note', { title: but }, but)];
  }
  if (w.can_move === 'yes') return badge('good', w.moved ? 'Yes, back' : 'Yes');
  return w.can_move === 'no' ? [badge('warn', 'No'), h('span.note', { title: w.why }, w.why)] : badge('unknown', 'Not known');
}

const refusal = (r) => h('p', { title: `${r.api} for ${r.what}, from ${r.host}` }, h('b', r.client || '(no id)'), h('span.note', ` ${clock(r.at)}, ${r.what.replace(/^the /, '')}`));

const line = (w, pressed, buttons) => h('tr', { 'data-name': w.name },
  h('td', h('button.name', { 'data-line': w.name, 'aria-pressed': String(pressed) }, w.name), w.name === w.mirror && h('span.note', ' (the rest)')),
  h('td', w.on ? h(`span.place${w.moved ? '.moved' : ''}`, w.on) : 'unknown'),
  h('td', lag(w)),
  h('td.could', h('div', couldMove(w))),
  h('td.refused', w.refused.length ? w.refused.map(refusal) : h('span.note', '–')),
  h('td.number', buttons));

// waves are those of one mirror. buttonsOf returns what an operator may do with one.
export function moveCard(waves, buttonsOf) {
  const named = waves.filter((w) => w.name !== w.mirror);
  const moved = named.filter((w) => w.moved).length;
  return h('article.card.move',
    h('div.bar',
      h('h2', h('span.note', 'Mirror '), waves[0].mirror),
      waves.every((w) => w.on) && h('span.note.progress', `${count(moved)} of ${plural(named.length, 'wave')} ${moved === 1 ? 'has' : 'have'} moved`)),
    h('div.scroll', h('table',
      h('thead', h('tr', ['Wave', 'On', 'Lag', 'Could move', 'Refused lately'].map((title) => h('th', title)), h('th', h('span.unseen', 'Action')))),
      h('tbody', waves.map((w) => line(w, w === chosenOf(waves), buttonsOf(w)))))));
}
