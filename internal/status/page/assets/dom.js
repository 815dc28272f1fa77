// Builds and updates elements, and formats figures. A string only ever becomes a text node or an attribute's value.

export const $ = (selector) => document.querySelector(selector);

const nodes = (children) => children.flat(Infinity).filter((c) => c !== false && c != null && c !== '');

// h('p.note', {title: 'x'}, 'text') makes an element. The attributes are optional.
export function h(name, ...children) {
  const [tag, ...classes] = name.split('.');
  const el = tag === 'svg' || tag === 'path' ? document.createElementNS('http://www.w3.org/2000/svg', tag) : document.createElement(tag);
  if (classes.length) el.classList.add(...classes);
  if (children[0]?.constructor === Object) {
    for (const [key, value] of Object.entries(children.shift())) if (value !== false) el.setAttribute(key, value);
  }
  el.append(...nodes(children));
  return el;
}

// Changes only what differs, so that the focus and a half-selected command survive each update.
export function show(parent, ...children) {
  const wanted = [...h('div', children).childNodes];
  wanted.forEach((next, i) => {
    const old = parent.childNodes[i];
    if (old?.nodeName === 'DETAILS' && next.nodeName === 'DETAILS') next.open = old.open; // only the reader folds it
    if (!old) parent.append(next);
    else if (old.isEqualNode(next)) return;
    else if (old.nodeName !== next.nodeName || old.nodeType === Node.TEXT_NODE) old.replaceWith(next);
    else {
      for (const name of old.getAttributeNames()) if (!next.hasAttribute(name)) old.removeAttribute(name);
      for (const { name, value } of next.attributes) old.setAttribute(name, value);
      show(old, [...next.childNodes]);
    }
  });
  while (parent.childNodes.length > wanted.length) parent.lastChild.remove();
}

// Elements are reused by show, so clicks are told apart by their data attributes.
export function onClick(key, handle) {
  document.addEventListener('click', (event) => {
    const el = event.target.closest(`[data-${key}]`);
    if (el) handle({ ...el.dataset }, el);
  });
}

// Each tone has its own outline, so that none depends on its colour.
const circle = 'M12 2.5a9.5 9.5 0 1 0 .01 0z';
const shapes = {
  good: `${circle}M7.5 12.5l3 3 6-6.5`,
  warn: 'M12 3L2 20.5h20zM12 10v4.5M12 17.5v.01',
  bad: 'M8 2.5h8L21.5 8v8L16 21.5H8L2.5 16V8zM8.5 8.5l7 7M15.5 8.5l-7 7',
  done: 'M3 3h18v18H3zM7 12h10M13 8l4 4-4 4',
  busy: `${circle}M12 7v5l3.5 2`,
  unknown: `${circle}M9.3 9.5a2.7 2.7 0 1 1 4 2.3c-.9.6-1.3 1-1.3 2M12 17v.01`,
};
export const icon = (tone) => h(`svg.icon.${tone}`, { viewBox: '0 0 24 24', 'aria-hidden': 'true' }, h('path', { d: shapes[tone] }));
export const badge = (tone, text) => h(`span.badge.${tone}`, icon(tone), text);
// A line must not break after the dashes of a flag.
const words = (line) => line.split(/(--[\w-]+)/).map((part, i) => (i % 2 ? h('span', part) : part));
export const command = (line) => line && h('div.command', h('code', words(line)), h('button', { 'data-copy': '' }, 'Copy'));

onClick('copy', (_, button) => {
  getSelection().selectAllChildren(button.previousSibling);
  document.execCommand('copy'); // navigator.clipboard is missing on plain HTTP
  button.textContent = 'Copied';
});

// The API gives -1 for a figure that is unknown.
const known = (format) => (n) => (n >= 0 ? format(n) : 'unknown');
export const count = known((n) => String(n).replace(/\B(?=(\d{3})+$)/g, ','));
export const plural = (n, noun) => `${count(n)} ${noun}${n === 1 ? '' : 's'}`;
export const span = known((s) => {
  if (s < 300) return `${s.toFixed(s < 10 ? 1 : 0)} s`;
  return s < 3 * 3600 ? `${Math.ceil(s / 60)} min` : `${Math.ceil(s / 3600)} h`;
});
export const rate = known((n) => {
  const units = ['B', 'KB', 'MB', 'GB'];
  for (; n >= 999.5 && units.length > 1; n /= 1000) units.shift();
  return `${+n.toFixed(n < 10 ? 1 : 0)} ${units[0]}/s`;
});
export const capital = (s) => s.charAt(0).toUpperCase() + s.slice(1);

// Times are in UTC, as on the command line. Those of other days have a date.
export function clock(time) {
  const [day, rest] = new Date(time).toISOString().split('T');
  return `${new Date().toISOString().startsWith(day) ? '' : `${day} `}${rest.slice(0, 8)}\u00a0UTC`;
}

export const examples = (names, n) => names.join(', ') + (n > names.length ? ` and ${count(n - names.length)} more` : '');
