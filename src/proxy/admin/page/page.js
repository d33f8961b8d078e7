// Polls /state and /locks every two seconds and renders them. Lock and client names are untrusted, so they are only inserted as text.
"use strict";

const POLL_INTERVAL_MS = 2000;
const TIMEOUT_MS = 5000;
/** Beside millions of other keys, the proxy searches for up to 20 seconds. */
const SEARCH_TIMEOUT_MS = 30000;
/** Rates are averaged over this many samples, which are a second apart. */
const RATE_SAMPLES = 5;
/** If at least this share of the lock requests fails, the failures are shown as an outage rather than a warning. */
const OUTAGE_SHARE = 0.01;
/** The list of locks pauses this many times as long as its search took, which bounds the load on the primaries. */
const SEARCH_PAUSES = 4;
/** A primary that has missed a request is shown as in trouble for this long. */
const MISS_SHOWN_MS = 5000;
/** The graphs span at least this many samples, so that they do not stretch the first seconds after a start. */
const MIN_GRAPH_SAMPLES = 60;

const SYMBOLS = { good: "✓", warn: "!", bad: "✕" };

const at = (id) => document.getElementById(id);

/** Escapes the characters with which a client's key or name could reorder the text around it. */
const escapeBidi = (child) =>
  typeof child === "string" ? child.replace(/\p{Bidi_Control}/gu, (c) => `\\u{${c.charCodeAt(0).toString(16)}}`) : child;

function fill(element, content, attributes) {
  for (const [attribute, value] of Object.entries(attributes)) element.setAttribute(attribute, value);
  element.append(...[content].flat().filter(Boolean).map(escapeBidi));
  return element;
}

/** Creates an HTML element with the given text or children. Children that are null, false or empty are left out. */
const make = (name, content, attributes = {}) => fill(document.createElement(name), content, attributes);
const makeSvg = (name, content, attributes) => fill(document.createElementNS("http://www.w3.org/2000/svg", name), content, attributes);

/** Identifies a child across refreshes: by its `data-key`, or else by its position. */
const keyOf = (node, index) => `${node.nodeName} ${node.dataset?.key ?? index}`;

/** Makes `parent` show `children`. Nodes that have not changed stay, and with them a selection and the focus. */
function patch(parent, children) {
  const previous = new Map([...parent.childNodes].map((node, index) => [keyOf(node, index), node]));
  const nodes = children.map((child, index) => {
    const node = previous.get(keyOf(child, index));
    previous.delete(keyOf(child, index));
    return node ? update(node, child) : child;
  });

  const kept = new Set(nodes);
  for (const node of [...parent.childNodes]) if (!kept.has(node)) node.remove();

  // Moving a node would drop its selection, so the others move around it.
  let next = parent.firstChild;
  for (const node of nodes) {
    const staysPut = node === next || (node.parentNode === parent && getSelection().containsNode(node, true));
    if (staysPut) next = node.nextSibling;
    else parent.insertBefore(node, next);
  }
}

/** Makes `node` equal to `model`, and returns it. */
function update(node, model) {
  if (node instanceof Text) {
    if (node.data !== model.data) node.data = model.data;
    return node;
  }

  // The viewer decides which commands are open.
  for (const name of node.getAttributeNames()) if (name !== "open" && !model.hasAttribute(name)) node.removeAttribute(name);
  for (const { name, value } of model.attributes) if (node.getAttribute(name) !== value) node.setAttribute(name, value);
  patch(node, [...model.childNodes]);
  return node;
}

const put = (id, ...children) => patch(at(id), [...make("div", children).childNodes]);

/** What leads a suggested command to this proxy. */
let via = "";

/** Shows the commands that a message quotes in backticks as code. */
function withCode(text) {
  const command = (words) => make("code", words.startsWith("redlock-proxy ") ? words + via : words);
  return text.split(/`([^`]+)`/).map((part, index) => (index % 2 ? command(part) : part));
}

const count = (number) => number.toLocaleString("en");
const one = (number, noun) => `${count(number)} ${noun}${number === 1 ? "" : "s"}`;
const rate = (each) => (each >= 10 || each === 0 ? count(Math.round(each)) : each.toFixed(1));
const capitalize = (text) => text[0].toUpperCase() + text.slice(1);
const sum = (numbers) => numbers.reduce((total, number) => total + number, 0);

function duration(seconds) {
  if (seconds < 120) return `${Math.max(0, Math.floor(seconds))} s`;
  if (seconds < 7200) return `${Math.floor(seconds / 60)} min`;
  if (seconds < 172800) return `${Math.floor(seconds / 3600)} h`;
  return `${Math.floor(seconds / 86400)} days`;
}

function latency(micros) {
  if (micros < 1000) return `${micros} µs`;
  return micros < 999500 ? `${(micros / 1000).toPrecision(3)} ms` : `${(micros / 1e6).toFixed(1)} s`;
}

/** Returns a counter's rate per second at each sample, as a moving average. */
function rates(samples, name) {
  const recent = (series, index) => sum(series.slice(Math.max(0, index + 1 - RATE_SAMPLES), index + 1));
  return samples[name].map((_, index) => (1000 * recent(samples[name], index)) / Math.max(1, recent(samples.ms, index)));
}

const currentRate = (samples, name) => rates(samples, name).at(-1) ?? 0;

/** Returns how severe the current failures of lock requests are, or null if there are none. */
function failureLevel(samples) {
  const [failed, granted, refused] = ["failed", "granted", "refused"].map((name) => currentRate(samples, name));
  if (failed === 0) return null;
  return failed >= OUTAGE_SHARE * (failed + granted + refused) ? "bad" : "warn";
}

const missesRequests = ({ state, missed_ms_ago: ago }) => state === "up" && ago !== null && ago < MISS_SHOWN_MS;

// The verdict

/** Returns what is wrong with the proxy, most important first. Each problem has a level, a headline and a sentence. */
function problems(state) {
  const { primaries, voting, quorum, upstream, samples } = state;
  const found = [];
  const add = (level, headline, sentence) => found.push({ level, headline, sentence });
  const canLock = primaries.length > 0 && !state.why_not_ready;
  const but = (trouble) => (canLock ? `Locks can be taken, but ${trouble}` : capitalize(trouble));

  if (state.draining) add("bad", "The proxy is shutting down", "It grants no more locks.");
  else if (voting < quorum) add("bad", "No lock can be taken", state.why_not_ready);
  else if (state.why_not_ready) add("bad", "New clients cannot take locks", `${capitalize(state.why_not_ready)}.`);
  if (failureLevel(samples)) {
    const sentence = `${rate(currentRate(samples, "failed"))} lock requests a second fail, because no quorum of primaries answers in time.`;
    add(failureLevel(samples), "Lock requests are failing", sentence);
  }
  if (upstream?.state === "down") {
    add("bad", but("the upstream is down"), "The upstream is down, so ordinary Redis commands fail.");
  } else if (upstream?.state === "replica") {
    add("warn", but("the upstream refuses writes"), "The upstream is a replica, so ordinary Redis commands can only read.");
  }
  if (voting >= quorum && voting < primaries.length) {
    add("warn", but("not every primary votes"), votes(state));
  }
  if (primaries.some(isDown)) add(canLock ? "warn" : "bad", but("a primary is down"), remedy(state));
  for (const { text, is_latent: isLatent } of state.obstacles) {
    const isNews = isLatent || (canLock && voting < primaries.length && !primaries.some(isDown));
    if (isNews) add("warn", but("a restart is not safe"), `Do not restart a primary: ${text}.`);
  }
  for (const { text, has_ended: hasEnded } of state.ending) {
    add(hasEnded ? "bad" : "warn", but(`a certificate ${hasEnded ? "has expired" : "expires soon"}`), `${capitalize(text)}.`);
  }
  for (const { address } of primaries.filter(missesRequests)) {
    add("warn", but("a primary misses requests"), `Primary ${address} answers too late, or with errors.`);
  }
  return ["bad", "warn"].flatMap((level) => found.filter((problem) => problem.level === level));
}

const isDown = (primary) => primary.state === "down";

/** Says what to do about the primaries that are down. */
function remedy({ primaries, voting, quorum }) {
  const step = ({ address, is_stopped: isStopped, problem: cause }) =>
    isStopped ? `Start ${address} again.` : `Check ${address}${cause ? `: ${cause}` : ""}.`;
  const start = `${primaries.filter(isDown).map(step).join(" ")} Do not restart the others.`;
  return voting >= quorum ? start : `${start} If too many are gone for good, run \`redlock-proxy primaries begin\`.`;
}

const votes = (state) => `${state.voting} of ${state.primaries.length} primaries vote, ${state.quorum} must agree.`;

function showVerdict(level, headline, sentences) {
  at("status").setAttribute("data-level", level);
  put("verdict", headline);
  put("reasons", ...sentences.filter(Boolean).map((sentence) => make("p", withCode(sentence))));
  document.title = `${SYMBOLS[level]} redlock-proxy ${at("name").textContent}`;
}

function showStatus(state) {
  const found = problems(state);
  const upstream = state.upstream?.state === "up" ? " The upstream is up." : "";
  if (found.length > 0) showVerdict(found[0].level, found[0].headline, found.map((problem) => problem.sentence));
  else if (state.primaries.length === 0) showVerdict("warn", "This proxy only relays", [`Locks need primaries.${upstream}`]);
  else showVerdict("good", "Locks can be taken", [votes(state) + upstream]);
}

// The servers

/** What a primary's state means for its vote. */
const PRIMARY_STATES = {
  up: ["good", "votes"],
  connecting: ["warn", "is connecting"],
  quarantined: ["warn", "does not vote yet"],
  down: ["bad", "cannot vote"],
  replica: ["bad", "is a replica: it must be a primary"],
  duplicate: ["bad", "is the same server as another primary"],
  superseded: ["bad", "has been replaced by another server, but its address still leads here"],
  foreign: ["bad", "belongs to another set of primaries"],
  outside: ["bad", "is not a member of the set"],
  not_configured: ["warn", "is missing from this proxy's configuration"],
};

const UPSTREAM_STATES = {
  up: ["good", "is up"],
  connecting: ["warn", "is being checked"],
  replica: ["warn", "is a replica: it refuses writes"],
  down: ["bad", "is down"],
};

const problem = (text) => text && make("p", withCode(text), { class: "problem" });
const detail = (text) => text && make("p", text, { class: "detail" });

function card(role, address, [level, meaning], lines) {
  const heading = [make("p", role, { class: "role" }), make("h3", address), make("p", `${SYMBOLS[level]} ${meaning}`, { class: "state" })];
  return make("li", [...heading, ...lines], { "data-level": level, "data-key": `${role} ${address}` });
}

function primaryCard(primary) {
  const { state, refill, votes_in_ms: votesInMs } = primary;
  // A primary with a countdown shows no other time.
  const countdown = votesInMs > 0 && ["warn", `votes in ${refill ? "about " : ""}${duration(Math.floor(votesInMs / 1000) + 1)}`];
  const disputed = refill?.disputed ? `; the other primaries disagree on ${one(refill.disputed, "key")}` : "";
  const since = !countdown && !refill && state !== "not_configured" && `${state} for ${duration(primary.since_s)}`;
  const missing = missesRequests(primary) && ["warn", "misses requests"];
  return card("Primary", primary.address, countdown || missing || (PRIMARY_STATES[state] ?? ["warn", state]), [
    problem(state === "quarantined" && primary.problem ? `Quarantined: ${primary.problem}` : primary.problem),
    refill?.locks > 0 && make("progress", [], { value: refill.copied, max: refill.locks, "aria-label": "Locks copied back" }),
    problem(refill?.locks > 0 && `${count(refill.copied)} of ${one(refill.locks, "lock")} copied back${disputed}`),
    problem(primary.not_refilled && `Its locks are not copied back: ${primary.not_refilled}`),
    primary.disk && (primary.disk.is_trusted ? detail : problem)(primary.disk.text),
    detail(primary.shard && `shard ${primary.shard}, node ${primary.node.slice(0, 8)}`),
    detail(primary.current_address && primary.current_address !== primary.address && `at ${primary.current_address}`),
    detail([primary.server, since].filter(Boolean).join(", ")),
    detail(state === "up" && `${missing ? "" : `answers in ${latency(primary.rtt_us)}, `}${count(primary.queue)} in flight`),
  ]);
}

function upstreamCard({ state, address, problem: cause, since_s: since }) {
  return card("Upstream", address ?? "no server", UPSTREAM_STATES[state], [
    problem(cause),
    detail(since !== undefined && `for ${duration(since)}`),
  ]);
}

function showServers({ primaries, quorum, upstream, pause_s: pause, max_ttl_note: note, youth_note: youth }) {
  const roles = [
    primaries.length > 0 && `A lock is granted when ${quorum} of the ${primaries.length} primaries agree.`,
    pause && `If a majority loses its data, locks pause for ${duration(pause)}.`,
    note && `${capitalize(note)}.`,
    youth && `${capitalize(youth)}.`,
    upstream ? "Ordinary Redis commands go to the upstream." : "There is no upstream: this proxy serves only locks.",
  ];
  put("roles", ...withCode(roles.filter(Boolean).join(" ")));
  put("servers", ...primaries.map(primaryCard), ...(upstream ? [upstreamCard(upstream)] : []));
}

// The graphs

/** Draws `values` from zero to their peak, with the newest at the right edge of a graph that fits `capacity` values. */
function graph(values, capacity) {
  const peak = Math.max(...values, 0) || 1;
  const left = capacity - values.length + 1;
  const points = values.map((value, index) => `${left + index},${(100 - (100 * value) / peak).toFixed(1)}`).join(" ");
  const shapes = [makeSvg("polygon", [], { points: `${left},100 ${points} ${capacity},100` }), makeSvg("polyline", [], { points })];
  return makeSvg("svg", shapes, { viewBox: `0 0 ${capacity} 100`, preserveAspectRatio: "none", "aria-hidden": "true" });
}

function showFigures({ samples, counters, upstream, latency_us: micros }) {
  const capacity = Math.max(MIN_GRAPH_SAMPLES, samples.ms.length);
  const minutes = Math.round(capacity / 60);
  put("span", minutes > 1 ? `The last ${minutes} minutes` : "The last minute");
  const figure = (name, value, values, caption, attributes) =>
    make("div", [make("dt", name), make("dd", [value, graph(values, capacity), make("small", caption)])], attributes);
  const perSecond = (name, series, attributes) => {
    const values = rates(samples, series);
    return figure(name, `${rate(values.at(-1) ?? 0)} /s`, values, `peak ${rate(Math.max(...values, 0))} /s`, attributes);
  };
  const level = failureLevel(samples);
  const median = micros.p50 ? `median ${latency(micros.p50)}` : "no recent lock";
  put("figures",
    perSecond("Locks granted", "granted"),
    perSecond("Refused: held", "refused"),
    perSecond("Failed: no quorum", "failed", level ? { "data-level": level } : sum(samples.failed) > 0 ? { class: "failures" } : {}),
    figure("Lock latency, p99", micros.p99 ? latency(micros.p99) : "–", samples.p99_us, median),
    figure("Waiting clients", count(counters.waiters), samples.waiters, `peak ${count(Math.max(...samples.waiters, counters.waiters))}`),
    ...(upstream ? [perSecond("Upstream traffic", "relayed")] : []),
  );
}

// The lists

/** Words that a table's header gives on a wide screen, and that each cell repeats on a phone. */
const unit = (text) => make("span", text, { class: "unit" });
const numberCell = (content) => make("td", content, { class: "number" });

function breakCommand(lock, holder) {
  if (lock.argument === null) return null;
  const command = make("code", `redlock-proxy break${via} --holder ${holder.fingerprint} ${lock.argument}`);
  return make("details", [make("summary", "how to break"), command], { "data-key": "command" });
}

function waitersCell({ waiters, first_waiters: first }) {
  const others = waiters - first.length;
  const more = others > 0 && make("small", first.length > 0 ? `and ${count(others)} more` : count(others));
  return make("td", [waiters > 0 && unit("waiting:"), ...first.map((name) => make("div", name)), more]);
}

function holderCell(lock, holder) {
  const { owner, client, reason, fingerprint } = holder;
  const name = owner ?? client ?? make("code", fingerprint);
  return make("td", [name, owner && client && make("small", client), reason && make("q", reason), breakCommand(lock, holder)]);
}

const omitted = ({ holders, all_holders: all }) => all > holders.length && make("small", `${count(holders.length)} of ${one(all, "holder")}`);

/** Returns a row for each holder. Only the first shows the waiters. */
const lockRows = (lock) =>
  lock.holders.map((holder, index) => {
    const cells = [
      make("td", [lock.key, lock.kind && make("small", lock.kind), index === 0 && omitted(lock)]),
      holderCell(lock, holder),
      numberCell([unit("held for "), holder.age_ms === null ? "unknown" : duration(holder.age_ms / 1000)]),
      numberCell([unit("ends in "), holder.left_ms === null ? "never" : duration(holder.left_ms / 1000)]),
      index === 0 ? waitersCell(lock) : make("td", []),
    ];
    return make("tr", cells, { "data-key": `${lock.kind ? holder.fingerprint : ""} ${lock.key}` });
  });

/** Says how much of the whole a partial list shows. */
function share({ locks, total, is_total_final: isTotalFinal }, filter) {
  if (locks.length === 0) return `No ${filter ? "match" : "lock"} was found, but the search did not cover all keys.`;
  if (total > locks.length) return `${count(locks.length)} of ${isTotalFinal ? "about" : "over"} ${one(total, "lock")}.`;
  return `${one(locks.length, "lock")}, but not all ${isTotalFinal ? "holders are shown" : "keys were searched"}.`;
}

function locksNote(list, filter) {
  const { locks, error, is_partial: isPartial, follows_loss: followsLoss } = list;
  if (error) return `The locks cannot be listed: ${error}`;

  const loss = followsLoss ? "The set may have lost data. This is what any member still has. " : "";
  if (isPartial) return `${loss}${share(list, filter)} Enter a lock's whole name, or run \`redlock-proxy locks\`.`;
  if (locks.length === 0) return filter ? "No held lock has such a name." : "No lock is held.";

  const holders = sum(locks.map((lock) => lock.holders.length));
  return loss || `${one(locks.length, "lock")}${holders > locks.length ? ` with ${one(holders, "holder")}` : ""}, through any proxy.`;
}

function showLocks(list, filter, pauseMs) {
  const isSlow = pauseMs > POLL_INTERVAL_MS;
  const age = isSlow ? ` As of ${new Date().toLocaleTimeString()}; the next search is in ${duration(pauseMs / 1000)}.` : "";
  put("locks-note", ...withCode(locksNote(list, filter) + age));
  put("locks", ...list.locks.flatMap(lockRows));
  at("locks-frame").hidden = list.locks.length === 0;
}

function showEvents(events) {
  const item = ({ level, text, count: times, ago_s: ago }) => {
    const what = make("span", [text, times > 1 && make("span", ` × ${count(times)}`, { class: "count" })]);
    return make("li", [make("b", SYMBOLS[level]), what, make("span", `${duration(ago)} ago`, { class: "count" })], { "data-level": level, "data-key": text });
  };
  put("events", ...events.map(item));
}

function show(state) {
  // `--via` would replace the address that has the password.
  via = state.has_password ? "" : ` --via ${state.via}`;
  put("name", `on ${state.name}`);
  put("about", `version ${state.version}, running for ${duration(state.uptime_s)}, ${one(state.clients, "client")}`);
  showStatus(state);
  showServers(state);
  showFigures(state);
  showEvents(state.events);
  const login = state.has_password && ` Its commands take this proxy's address, ${state.via}, and your password from REDLOCK_PROXY_URL.`;
  put("advice", "This page is read-only.", login);
  put("seen", `As of ${new Date().toLocaleTimeString()}; refreshed every ${POLL_INTERVAL_MS / 1000} seconds.`);
}

// Polling

/** The proxy's refusal of the viewer. */
class Refusal extends Error {}

let hasPassword = false;
/** Whether the viewer's login has become invalid. Polling then stops, since each try is a failed login. */
let isLoggedOut = false;

async function get(path, signal) {
  // A page that was opened with a password in its address may not fetch a relative one.
  const answer = await fetch(new URL(path, location.origin + location.pathname), { signal });
  if ([401, 403].includes(answer.status)) {
    isLoggedOut ||= hasPassword || answer.status === 401;
    throw new Refusal((await answer.text()).trim());
  }
  if (!answer.ok) throw new Error(`HTTP status ${answer.status}`);
  return answer.json();
}

let respondedAt = null;

function showFailure(error) {
  document.body.className = "old";
  if (error instanceof Refusal) {
    const age = respondedAt && `The data below is from ${new Date(respondedAt).toLocaleTimeString()}.`;
    showVerdict("bad", isLoggedOut ? "Reload the page to log in again" : "The proxy refuses this page", [`${capitalize(error.message)}.`, age]);
  } else {
    const age = respondedAt && `The data below is ${duration((Date.now() - respondedAt) / 1000)} old.`;
    showVerdict("bad", "The proxy does not respond", [age ?? String(error.message)]);
  }
}

async function pollState() {
  try {
    const state = await get("state", AbortSignal.timeout(TIMEOUT_MS));
    hasPassword = state.has_password;
    show(state);
    respondedAt = Date.now();
    document.body.className = "";
  } catch (error) {
    showFailure(error);
    if (isLoggedOut && error instanceof Refusal) return;
  }
  setTimeout(pollState, POLL_INTERVAL_MS);
}

/** Ends the current search for locks, or the pause before the next. */
let hurry = () => {};

/** Shows the locks, and returns the pause before the next search. */
async function search(filter) {
  const began = performance.now();
  const outdated = new AbortController();
  hurry = () => outdated.abort();
  try {
    // A name that is copied from the table may bring the space around its cell.
    const path = `locks?${encodeURIComponent(filter.trim().toWellFormed())}`;
    const list = await get(path, AbortSignal.any([outdated.signal, AbortSignal.timeout(SEARCH_TIMEOUT_MS)]));
    const pauseMs = Math.max(POLL_INTERVAL_MS, SEARCH_PAUSES * (performance.now() - began));
    showLocks(list, filter, pauseMs);
    return pauseMs;
  } catch {
    if (outdated.signal.aborted) return 0;
    put("locks-note", "The list is out of date.");
    return POLL_INTERVAL_MS;
  }
}

async function pollLocks() {
  while (!isLoggedOut) {
    const filter = at("filter").value;
    // This costs the primaries something, so a tab in the background does not ask.
    const pauseMs = document.hidden ? POLL_INTERVAL_MS : await search(filter);
    if (filter === at("filter").value) await new Promise((resolve) => setTimeout((hurry = resolve), pauseMs));
  }
}

// The filter is kept in the address, for a reload or a link.
function readFilter() {
  const name = new URLSearchParams(location.hash.slice(1)).get("name") ?? "";
  if (name === at("filter").value) return;
  at("filter").value = name;
  searchAgain();
}

function searchAgain() {
  put("locks-note", "Searching …");
  hurry();
}

at("filter").addEventListener("input", () => {
  location.replace(`#${new URLSearchParams({ name: at("filter").value })}`);
  searchAgain();
});
addEventListener("hashchange", readFilter);
readFilter();
pollState().then(pollLocks);
