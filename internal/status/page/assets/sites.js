// An installation at two sites has no fixed source and destination, so the page speaks of its clusters by name.

// Returns which way the copy runs, or undefined in any other installation. The copy leads to the cluster without clients, which
// for a wave may be the other one.
export function wayOf(standing, wave) {
  if (!standing) return undefined;
  const [from, to] = [standing.in_use, standing.clusters.find((c) => c.name !== standing.in_use).name];
  return standing.apart?.includes(wave) ? { from: to, to: from } : { from, to };
}

const roles = /\b([Tt])he (source|destination)(?: cluster)?\b(?![-_.]\w)/g;

// Without --to, the flags of a switch would mean a fixed cluster, whichever way the copy runs.
function command(line, way) {
  if (!line.startsWith('lockstep switch') || line.includes(' --to ')) return line;
  const to = / --(back|destination-lost)\b/.test(line) ? way.from : way.to;
  return line.replace(/ --mirror [\w.-]+| --back\b/g, '').replace(/--(source|destination)-lost/, '--lost').replace('switch', `switch --to ${to}`);
}

// Does for the answers that don't name the clusters what sites.Way.Wording does for the command line. Quoted names stay, and so
// does whatever stands between backticks, unless it is one of the commands that the answer has listed.
export function worded(text, way, commands = []) {
  if (!way || !text) return text;
  const fitted = commands.reduce((all, line) => all.replaceAll(`\`${line}\``, () => `\`${command(line, way)}\``), text);
  return fitted.replace(/`[^`]*`|"(?:[^"\\]|\\.)*"|[^`"]+/g, (part) => (/^[`"]/.test(part)
    ? part
    : part.replace(roles, (_, first, role) => `${first === 'T' ? 'Cluster' : 'cluster'} ${role === 'source' ? way.from : way.to}`)));
}
