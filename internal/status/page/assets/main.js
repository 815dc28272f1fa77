// Keeps the page current, and says so when it can't.

import { $, clock, show, span } from './dom.js';
import { get, sleep, token } from './api.js';
import { showOverview, showVerdict } from './overview.js';
import { setInstances, setProtection, setTables } from './tables.js';
import { setVerdict } from './actions.js';
import { wayOf } from './sites.js';
import { setWaves } from './waves.js';

const lifeMillis = 5000; // of a verdict
let asked = Date.now(); // when the verdict on the screen was asked for
let access = null;
let wavesDue = Infinity; // an installation at two sites has none

function askForToken() {
  access = null;
  $('main').hidden = $('#logout').hidden = true;
  $('#login').hidden = false;
  document.title = 'Lockstep';
  show($('#live'));
  show($('#refused'), token.get() && 'Lockstep doesn’t know that token.');
  $('#token').focus();
}

async function refresh() {
  const began = Date.now();
  const [overview, rights] = await Promise.all([get('v1/overview'), access ?? get('v1/access')]);
  [asked, access] = [began, rights];
  $('main').hidden = false;
  $('#details').classList.remove('stale');
  $('#logout').hidden = !token.get();
  show($('#live'), `${overview.instance} · ${clock(overview.verdict.at)}${access.may_act ? '' : ' · read-only'}`);
  showOverview(overview, access.may_act);
  setInstances(overview.instances, wayOf(overview.clusters) ?? overview.way, overview.waves);
  setProtection(overview.verdict);
  setVerdict(overview.verdict);
  if (!overview.clusters && wavesDue === Infinity) wavesDue = 0;
  expire();
}

// An old "Ready to fail over" must never pass for a current one, not even on a phone that has just woken up.
function expire() {
  const age = Date.now() - asked;
  if (age < lifeMillis || !$('#login').hidden) return;
  $('main').hidden = false;
  $('#details').classList.add('stale');
  const verdict = {
    state: 'unknown',
    text: `Not known: this page has not heard from Lockstep for ${span(age / 1000)}`,
    next: { text: 'Ask any other instance. Everything below is out of date, and the page keeps trying.' },
    mirrors: [],
  };
  showVerdict(verdict);
  setProtection(verdict);
  setVerdict(verdict);
}

async function repeat(millis, work) {
  for (;; await sleep(millis)) {
    try {
      if ($('#login').hidden) await work();
    } catch (error) {
      if (error.status === 401) askForToken();
      else console.warn(error);
    }
  }
}

function signIn(value) {
  token.set(value);
  location.reload();
}

$('#login').addEventListener('submit', (event) => {
  event.preventDefault();
  signIn($('#token').value.trim());
});
$('#logout').addEventListener('click', () => signIn(''));
document.addEventListener('visibilitychange', expire);
setInterval(expire, 500);
repeat(1000, refresh);
repeat(500, async () => {
  if (document.hidden || Date.now() < wavesDue) return;
  setWaves(await get('v1/waves').catch(() => null));
  wavesDue = Date.now() + 5000;
});
repeat(2000, async () => document.hidden || setTables(await get('v1/tables').catch(() => null)));
