// A button opens a preview. Only the confirmation below that preview changes anything.

import { $, capital, command, count, examples, h, onClick, plural, show } from './dom.js';
import { get, post, sleep } from './api.js';
import { gates, labelOf } from './overview.js';
import { worded } from './sites.js';

const by = 'the status page';
const paragraphs = (...texts) => texts.flat().map((text) => text && h('p', text));

// A busy instance answers 503 while it is behind the ledger. These requests are safe to repeat.
async function patiently(request) {
  for (let tries = 1; ; tries++) {
    try {
      return await request();
    } catch (error) {
      if (error.status !== 503 || tries === 20) throw error;
      await sleep(1000);
    }
  }
}

// What a failover that is done has to say about records and groups.
function stopReport(result) {
  const missing = result.partitions.reduce((sum, p) => sum + Math.max(p.report?.missing ?? 0, 0), 0);
  return paragraphs(
    result.complete ? 'No record is missing: the source was asked, and all that it had is here.'
      : `${missing ? `The source has at least ${plural(missing, 'offset')} more` : 'Records may be missing'}.`,
    'Point the clients at Lockstep now. This command is safe to repeat, and prints the full report with the groups:');
}

const offsetsOf = (cuts) => cuts.reduce((sum, n) => sum + Math.max(n, 0), 0);

// A failback that would hide records names the partitions with the most. Except at two sites, its last effect is the command that was probably meant.
function cutPreview(p, way) {
  const largest = [...p.cuts].sort((a, b) => b.offsets - a.offsets).slice(0, 3);
  const known = p.cuts.every((c) => c.offsets >= 0);
  const [amount, ...rest] = p.elsewhere ? p.effects.slice(0, -1) : p.effects;
  return {
    allowed: true,
    danger: `Hide ${known ? plural(offsetsOf(p.cuts.map((c) => c.offsets)), 'offset') : 'records'} ${way ? `on ${way.to}` : 'and fail back'}`,
    command: way ? p.command : p.elsewhere,
    body: [h('h3', amount), h('p.note', examples(largest.map((c) => `${c.topic}-${c.partition}: ${count(c.offsets)}`), p.cuts.length)), paragraphs(rest)],
  };
}

function cutReport(result) {
  const offsets = offsetsOf(result.partitions.map((p) => (p.cut ? p.cut.end - p.cut.from : 0)));
  return offsets > 0 && paragraphs(`The failback has hidden ${plural(offsets, 'offset')}. Until retention removes them, lockstep diverged can export their records.`);
}

// Clients don't read the copy at two sites, and "here" is either of them.
const effectOn = (way) => (effect) => worded(effect, way).replace(' Clients can still read what is here.', '').replace(/\bhere\b/g, `on ${way.to}`);

// Each request names its cluster, so that a switch while the dialog is open can't turn the action against the other one.
const verb = (name) => ({
  async preview({ mirror, way }) {
    const p = await patiently(() => get('v1/preview', { verb: name, mirror, ...(way && { cluster: way.to }) }, 60_000));
    if (way) p.effects = p.effects.map(effectOn(way));
    if (p.cuts) return cutPreview(p, way);
    return { allowed: true, command: p.command, body: h('ul', p.effects.map((effect) => h('li', effect))) };
  },
  async run({ mirror, way }, progress) {
    const path = way ? `v1/commands?cluster=${way.to}` : 'v1/commands';
    for (let poll = false; ; poll = true) {
      const result = await patiently(() => post(path, { verb: name, mirror, all: true, wait_ms: poll ? 4000 : 1000, poll, by }));
      const all = result.partitions;
      const failed = all.find((p) => p.outcome === 'failed');
      const done = `${count(all.filter((p) => p.outcome === 'done').length)} of ${plural(all.length, 'partition')}`;
      if (result.failed) return paragraphs(`Failed after ${done}.`, failed && `${failed.topic}-${failed.partition}: ${worded(failed.text, way)}`);
      if (result.done) return [paragraphs(`Done: ${done}.`), name === 'stop' && stopReport(result), name === 'start' && cutReport(result)];
      progress(done);
    }
  },
});

// Only a switch back to a read_only cluster runs against the copy.
const goal = ({ back }, way) => (back ? way.from : way.to);

const switching = (options, flag, effect) => ({
  async preview({ mirror, way }) {
    const check = await get('v1/switch/check', { mirror, ...options, ...(way && { to: goal(options, way) }) }, 60_000);
    const wave = check.whole ? ` --mirror ${mirror}` : '';
    return {
      allowed: check.ready,
      command: way ? `lockstep switch --to ${goal(options, way)}${options.source_lost ? ' --lost' : wave}` : `lockstep switch --mirror ${mirror}${flag}`,
      body: [h('p', worded(effect, way)), gates(check, way), h('h3', worded(check.verdict, way, check.gates.flatMap((g) => g.commands ?? [])))],
    };
  },
  async run({ mirror, way }, progress) {
    const to = way && { to: goal(options, way) };
    let report = await post('v1/switch', { mirror, ...to, ...options, by });
    for (; report.outcome === 'running'; report = await get('v1/switch', { mirror: report.mirror, ...to })) {
      progress(worded(report.why, way, report.commands) ?? 'switching the clients');
      await sleep(250);
    }
    return paragraphs([
      report.outcome === 'switched' ? `Done: the clients are ${way ? `on ${goal(options, way)}` : 'switched'}.` : `Not switched: ${report.why}`,
      report.pause_ms && `Clients were held back for ${count(report.pause_ms)} ms.`, report.data, report.watch, report.warnings,
    ].flat().map((text) => worded(text, way, report.commands)));
  },
});

const actions = {
  pause: verb('pause'),
  resume: verb('resume'),
  stop: verb('stop'),
  start: verb('start'),
  switch: switching({}, '', 'Clients wait while Lockstep catches up, and then go on at the destination. If a step fails, they stay on the source.'),
  back: switching({ back: true }, ' --back', 'Clients wait for a moment, and then go on at the source.'),
  lost: switching({ source_lost: true }, ' --source-lost', 'Clients move to the destination without the records that have not arrived.'),
  keep: switching({ source_lost: true }, '', 'All clients go on at the destination. What only the source has stays there, and can be exported after a failback.'),
};

let open = null; // the action in the dialog
let verdict = null;

// The cost in the preview stays current while the operator thinks.
export function setVerdict(v) {
  verdict = v;
  if (open) update(open, {});
}

function update(dialog, change) {
  Object.assign(dialog, change);
  if (dialog !== open) return;
  const { title, mirror, body, allowed, confirmed, danger } = dialog;
  show($('dialog'),
    h('h2', { id: 'question' }, `${title}${confirmed ? '' : '?'}`),
    h('p.cost', (verdict.mirrors.find((m) => m.name === mirror) ?? verdict).text),
    h('div.effects', { role: 'status' }, h('div', body).cloneNode(true)),
    h('div', command(dialog.command)),
    h('div.buttons',
      h('button', { 'data-close': '', autofocus: '' }, confirmed ? 'Close' : 'Cancel'),
      allowed && !confirmed && h(`button.primary${danger ? '.bad' : ''}`, { 'data-confirm': '' }, danger ?? title)));
}

const failure = ({ message, remedy, commands }, { way }) => paragraphs(`${capital(worded(message, way, commands))}.`, remedy && capital(worded(remedy, way, commands)));
const preview = (dialog) => dialog.action.preview(dialog).catch((error) => ({ body: failure(error, dialog) }));

onClick('action', async ({ action, mirror, from, to }) => {
  const way = to && { from, to };
  const dialog = (open = { action: actions[action], mirror, way, title: way ? labelOf(action, way) : `${labelOf(action)} ${mirror}` });
  update(dialog, { body: paragraphs('Asking what would happen…') });
  $('dialog').showModal();
  update(dialog, await preview(dialog));
});

onClick('confirm', async () => {
  const dialog = open;
  if (dialog.action === actions.start && !dialog.danger) {
    // Clients may have written since the preview said that nothing would be hidden.
    update(dialog, { allowed: false });
    const now = await preview(dialog);
    if (now.danger || !now.allowed) return update(dialog, now);
  }
  if (dialog.danger && !dialog.way) dialog.command = ''; // that was the alternative
  const progress = (text) => update(dialog, { confirmed: true, body: paragraphs(`Under way: ${text}.`, 'It goes on if you close this page.') });
  progress('sending the command');
  const doubt = (error) => [failure(error, dialog), !error.status && paragraphs('The command may have arrived all the same. The verdict will show that.')];
  update(dialog, { body: await dialog.action.run(dialog, progress).catch(doubt) });
});

onClick('close', () => $('dialog').close());
