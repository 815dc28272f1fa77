// Talks to the admin API. The token travels in a header and never in a cookie, so no other site can make use of it.

export const token = {
  get: () => sessionStorage.getItem('token') ?? '',
  set: (value) => sessionStorage.setItem('token', value),
};

async function call(path, options, millis) {
  const headers = { 'Content-Type': 'application/json' };
  if (token.get()) headers.Authorization = `Bearer ${token.get()}`;
  const response = await fetch(path, { ...options, headers, cache: 'no-store', redirect: 'error', signal: AbortSignal.timeout(millis) });
  if (response.ok) return response.json();
  const body = await response.json().catch(() => ({ error: `the answer is ${response.status} ${response.statusText}` }));
  throw Object.assign(new Error(body.error), { status: response.status, remedy: body.remedy, commands: body.commands });
}

export const get = (path, query, millis = 10_000) => call(query ? `${path}?${new URLSearchParams(query)}` : path, {}, millis);
export const post = (path, body) => call(path, { method: 'POST', body: JSON.stringify(body) }, 60_000);
export const sleep = (millis) => new Promise((done) => setTimeout(done, millis));
