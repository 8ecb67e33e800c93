// The web UI's only script. Links and forms work without it. It adds passkeys, live updates, modal dialogs, values that hide
// again, and forms that are sent again when the leader dies. It never parses HTML and stores nothing.
// form.go and tree.go define what the server sends.

const SHOW_MS = 30_000; // how long a revealed value stays in the page and in the clipboard
const RETRY_MS = 60_000; // how long a form is retried
const REQUEST_TIMEOUT_MS = 60_000;
const STREAM_IDLE_MS = 35_000; // a stream without a heartbeat counts as broken after this time
const PASSKEY_MS = 120_000;
const AIM_MS = 600; // how long live updates are deferred after the pointer has moved
const MAX_FILE = 1 << 19; // bytes; URL encoding can triple the size
const NOTICE_MS = 10_000;
const WARN_SECONDS = 120; // before the session ends

const root = document.documentElement;
const byId = (id) => document.getElementById(id);
const sleep = (ms) => new Promise((wake) => setTimeout(wake, ms));

// screenOf returns an address without the parameters of a dialog.
function screenOf(address) {
  const url = new URL(address, location);
  const query = [...url.searchParams].filter(([name]) => name !== "dialog" && !name.startsWith("d."));
  return url.pathname + (query.length ? `?${new URLSearchParams(query.sort()).toString().replaceAll("%2F", "/")}` : "");
}
const here = () => screenOf(location.href);

// ---- Times and numbers in the user's locale ----

let skew = Number(root.dataset.now) - Date.now(); // the user's clock may be wrong
const now = () => Date.now() + skew;

const dates = new Intl.DateTimeFormat(undefined, { dateStyle: "medium", timeStyle: "medium" });
const clocks = new Intl.DateTimeFormat(undefined, { timeStyle: "medium" });
const fullDates = new Intl.DateTimeFormat(undefined, { dateStyle: "full", timeStyle: "long" });
const numbers = new Intl.NumberFormat();

// ago returns a text such as "4 min ago" or "in 3 days". If bare is set, it returns only "4 min" or "3 days".
function ago(date, bare) {
  const seconds = (date - now()) / 1000;
  for (const [unit, size, from] of [["days", 86400, 2], ["h", 3600, 2], ["min", 60, 1]]) {
    if (Math.abs(seconds) < from * size) continue;
    const span = `${Math.round(Math.abs(seconds) / size)} ${unit}`;
    return bare ? span : seconds > 0 ? `in ${span}` : `${span} ago`;
  }
  return bare ? "< 1 min" : seconds > 2 ? "within a minute" : "just now";
}

function setText(node, text) {
  if (node.textContent !== text) node.textContent = text;
}

// adapt localizes and enhances one element that the server has rendered.
function adapt(element) {
  if (element.matches("time[datetime]")) {
    const date = new Date(element.dateTime);
    if (isNaN(date)) return;
    const style = element.dataset.ago;
    if (style === "clock" && now() - date < 86_400_000) setText(element, clocks.format(date));
    else setText(element, style === undefined ? dates.format(date) : ago(date, style === "age"));
    element.title = fullDates.format(date);
  } else if (element.matches("data") && /^\d+$/.test(element.value)) {
    setText(element, numbers.format(BigInt(element.value)));
  } else if (element.matches("[data-script]")) {
    element.hidden = false;
  }
}

// ---- Trees: [tag, {attribute: value}, ...children] ----

const TAGS = new Set(`a abbr b br button caption code col colgroup data datalist dd details dialog div dl dt em fieldset footer form h1
  h2 h3 h4 header hr input kbd label legend li mark nav ol optgroup option output p pre progress section select small span strong
  summary table tbody td textarea tfoot th thead time tr ul`.split(/\s+/));
const SVG_TAGS = new Set(`circle g line path rect svg text title tspan use`.split(" "));

function build(tree, inSVG) {
  if (typeof tree === "string") return document.createTextNode(tree);
  const [tag, attributes, ...children] = tree;
  const svg = SVG_TAGS.has(tag) || (tag === "a" && inSVG === true);
  if (!svg && !TAGS.has(tag)) return document.createTextNode("");
  const element = svg ? document.createElementNS("http://www.w3.org/2000/svg", tag) : document.createElement(tag);
  for (const [name, value] of Object.entries(attributes)) element.setAttribute(name, value);
  element.append(...children.map((child) => build(child, svg)));
  adapt(element);
  return element;
}

// keyOf returns the key that matches a new node to an old one, so a form is never reused for another object.
function keyOf(node) {
  if (node.nodeType !== Node.ELEMENT_NODE) return node.nodeName;
  const names = ["id", "data-key", "action", "name"].map((name) => node.getAttribute(name));
  if (node.matches("form:not([id])")) {
    names.push([...node.querySelectorAll(":scope > [type=hidden]:not([name=request-id])")].map((field) => field.value));
  } else if (node.matches("[type=checkbox], [type=radio], option")) {
    names.push(node.value);
  }
  return JSON.stringify([node.nodeName, names]);
}

const KEPT = new Set(["open", "aria-busy", "data-copied"]); // attributes that the user or this script has set

// patch makes old look like fresh. It reuses nodes, which preserves the focus, typed text and results of forms.
function patch(old, fresh) {
  if (old.nodeType !== Node.ELEMENT_NODE) return setText(old, fresh.textContent);
  if (old.matches("[name=request-id], [data-fragment]")) return;
  for (const name of new Set([...old.getAttributeNames(), ...fresh.getAttributeNames()])) {
    const value = fresh.getAttribute(name);
    if (KEPT.has(name) || value === old.getAttribute(name)) continue;
    if (value === null) old.removeAttribute(name);
    else old.setAttribute(name, value);
  }
  const spare = Map.groupBy([...old.childNodes].filter((node) => !node.matches?.("form > .result")), keyOf);
  const pairs = [...fresh.childNodes].map((node) => [node, spare.get(keyOf(node))?.shift()]);
  for (const node of [...spare.values()].flat()) node.remove();
  let next = old.firstChild;
  for (const [node, match] of pairs) {
    if (match) patch(match, node);
    // Replace text nodes rather than move elements, because a moved element loses the focus.
    while (match && match !== next && match.nodeType === Node.ELEMENT_NODE && next?.nodeType === Node.TEXT_NODE) next = next.nextSibling;
    if (match && match === next) next = next.nextSibling;
    else old.insertBefore(match ?? node, next);
  }
}

// update patches parts of the page by their ids. The hovered or focused element keeps its position on the screen.
function update(trees) {
  const anchor = document.querySelector("#screen :is(a, button, summary):hover") ?? document.querySelector("#screen :focus");
  const top = anchor?.getBoundingClientRect().top;
  const results = [...document.querySelectorAll("#screen form > .result:not(:empty)")];
  for (const tree of trees) {
    const old = byId(tree[1].id);
    if (old) patch(old, build(tree));
  }
  if (anchor?.isConnected && top >= 0 && top < innerHeight) {
    (anchor.parentElement.closest(".window") ?? window).scrollBy(0, anchor.getBoundingClientRect().top - top);
  }
  for (const result of results) if (!result.isConnected) notice(result); // its form has gone
}

const note = (tone, text) => ["p", { class: `note ${tone}` }, ...text.split("`").map((part, i) => (i % 2 ? ["code", {}, part] : part))];
const button = (text, does) => ["button", { type: "button", class: "btn", [`data-${does}`]: "" }, text];

let noticeTimer;

// notice shows a message in a corner of the page. A confirmation disappears by itself.
function notice(node) {
  clearTimeout(noticeTimer);
  byId("notice").replaceChildren(node, build(button("Close", "close")));
  if (node.matches(".good")) noticeTimer = setTimeout(() => byId("notice").replaceChildren(), NOTICE_MS);
}

// ---- The session ----

let expires = Number(root.dataset.expires ?? 0); // Unix seconds; 0: the caller is unauthenticated
let sessionState = "good";

// learn updates the clock skew and the session expiry from a reply.
function learn(reply) {
  skew = reply.now - Date.now();
  if (expires) expires = reply.reason === "UNAUTHENTICATED" ? 1 : (reply.expires ?? expires);
  countDown();
  return reply;
}

function countDown() {
  if (!expires) return;
  const left = Math.floor(expires - now() / 1000);
  const state = left <= 0 ? "ended" : left <= WARN_SECONDS ? "ending" : "good";
  const time = state === "good" ? `${Math.round(left / 60)} min` : `${left} s`;
  setText(byId("countdown"), state === "ended" ? "Logged out" : `Session expires in ${time}`);
  if (state === sessionState) return;
  sessionState = state;
  if (state === "ended") hideValues();
  // A modal dialog makes the rest of the page inert, so the warning moves into it.
  (byId("open-dialog") ?? document.querySelector(".notices")).prepend(byId("session"));
  byId("session").replaceChildren(...{
    good: [],
    ending: [note("warn", "Your session ends soon."), button("Stay logged in", "stay")],
    ended: [
      note("warn", "Your session has ended. What you have typed here stays."),
      ["p", {}, ["a", { href: "/login", target: "_blank" }, "Log in again in a new tab"]],
    ],
  }[state].map(build));
}

// ask sends one request. A lost connection counts as a transient error.
async function ask(address, body) {
  try {
    const response = await fetch(address, {
      method: body ? "POST" : "GET", body, headers: { Accept: "application/json" }, signal: AbortSignal.timeout(REQUEST_TIMEOUT_MS),
    });
    if (response.ok) return learn(await response.json());
    const again = response.status >= 500 || response.status === 429;
    return { again, problem: `The node has rejected the request (status ${response.status}). Try the command line.` };
  } catch {
    return { again: true, problem: "No node responds." };
  }
}

async function refresh() {
  const reply = await ask(here());
  if (!reply.tree) return;
  update([["div", { id: "screen", class: "stack" }, ...reply.tree]]);
  if (root.dataset.live === "ended") listen();
}

// ---- Dialogs ----

let stale = false; // whether the open dialog has changed what the screen shows

function showDialog() {
  const dialog = byId("open-dialog");
  if (!dialog) return;
  byId("app").inert = false;
  dialog.removeAttribute("open");
  dialog.showModal();
  if (sessionState !== "good") dialog.prepend(byId("session"));
  dialog.querySelector(":is(input:not([type=hidden], [readonly]), textarea, select):enabled, .menu [aria-current]")?.focus();
}

// removeDialog takes the dialog off the page, with everything that was typed into it.
function removeDialog() {
  hideValues();
  document.querySelector(".notices").prepend(byId("session"));
  byId("open-dialog")?.close(); // returns the focus to the link that opened it
  byId("dialog").replaceChildren();
}

async function closeDialog() {
  removeDialog();
  history.replaceState(null, "", here() + location.hash);
  if (!stale) return;
  stale = false;
  await refresh();
}

// openDialog loads the dialog at an address of this screen. If keep is set, the open dialog keeps what was typed.
async function openDialog(address, keep) {
  const holder = byId("dialog");
  holder.ariaBusy = "true";
  const reply = await ask(address);
  holder.ariaBusy = null;
  const tree = reply.tree?.find(Array.isArray);
  if (!tree) return location.assign(address); // the page says what is wrong
  if (location.href !== new URL(address, location).href) history[byId("open-dialog") ? "replaceState" : "pushState"](null, "", address);
  if (keep && byId("open-dialog")) return patch(byId("open-dialog"), build(tree));
  removeDialog();
  holder.append(build(tree));
  showDialog();
}

// addRow appends an empty copy of the last row of a group of fields.
function addRow(group) {
  const row = group.appendChild(group.lastElementChild.cloneNode(true));
  clearMarks(row);
  for (const field of row.querySelectorAll("input, textarea")) field.value = "";
  row.querySelector("input, textarea, select").focus();
}

// readFile puts the text of a file into a text area. The file is never uploaded as such, so the server writes no temporary file.
async function readFile(file, area) {
  if (!file) return;
  if (file.size > MAX_FILE) return markField(area, "The file is too large. Use the command line.");
  let text;
  try {
    text = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true }).decode(await file.arrayBuffer());
  } catch {
    return markField(area, "The file is not UTF-8 text. Use the command line.");
  }
  // A text area turns CR into LF. Files that are parsed do not depend on that, but a value must keep its bytes.
  if (area.name !== "value") text = text.replace(/^\uFEFF/, "");
  else if (text.includes("\r")) return markField(area, "Browsers change CR line endings. Use the command line.");
  area.value = text;
  area.dispatchEvent(new Event("input", { bubbles: true }));
  preview(area.form);
}

function preview(form) {
  const button = form.querySelector("button[data-preview]");
  if (button) form.requestSubmit(button);
}

// ---- Live updates ----

const waiting = new Map(); // trees by id that are not shown yet
let source, streamTimer, flushTimer;
let failures = 0, aimed = -Infinity;

function setLive(state, text) {
  root.dataset.live = state;
  setText(byId("pulse"), text);
}

function hangUp(state, text) {
  source?.close();
  clearTimeout(streamTimer);
  setLive(state, text);
}

function reconnect() {
  hangUp("closed", "Reconnecting");
  streamTimer = setTimeout(listen, Math.min(300 * 1.5 ** failures++, 15_000) * (1 + Math.random() / 2));
}

// listen opens the screen's stream. Its first event has all live parts, so nothing is missed in between.
function listen() {
  const expect = () => {
    clearTimeout(streamTimer);
    streamTimer = setTimeout(reconnect, STREAM_IDLE_MS);
  };
  source?.close();
  source = new EventSource(here());
  source.onerror = reconnect;
  source.onmessage = (event) => {
    const reply = learn(JSON.parse(event.data));
    if (reply.again) return reconnect();
    if (reply.problem) {
      if (sessionState !== "ended") byId("session").replaceChildren(build(note("warn", `This screen is no longer live: ${reply.problem}`)));
      return hangUp("ended", "Not live");
    }
    // Plain HTTP, which only `hizod dev` has, limits all tabs together to six connections.
    if (document.hidden && !reply.tree && location.protocol === "http:") return hangUp("paused", "Paused");
    if (sessionState === "good") byId("session").replaceChildren();
    failures = 0;
    expect();
    for (const tree of reply.tree ?? []) waiting.set(tree[1].id, tree);
    flush();
    setLive("open", "Live");
  };
  expect();
}

// flush applies pending updates, unless the pointer has just moved.
function flush() {
  clearTimeout(flushTimer);
  const wait = aimed + AIM_MS - performance.now();
  if (wait > 0) {
    flushTimer = setTimeout(flush, wait);
    return;
  }
  update(waiting.values());
  waiting.clear();
}

// ---- Values and the clipboard ----

let hideTimer, clipboardDue = Infinity;

function valueTree(value) {
  return ["div", { "data-secret": "" },
    // A screen reader reads the value only when the user moves to it. Browsers must not send it to a translator.
    ["pre", { class: "value", translate: "no", tabindex: "0", "aria-live": "off" }, value],
    ["div", { class: "row" }, button("Copy", "copy"), button("Hide", "hide")],
    ["small", {}, "Hides after 30 seconds, or when you leave this tab. This page overwrites the clipboard 30 seconds " +
      "after Copy, if it is still open and as soon as it has the focus. Your system's clipboard history may keep a copy."]];
}

// showInRow shows a value in a table cell. The cell's row has the buttons that copy and hide it.
function showInRow(cell, value) {
  hideValues();
  cell.append(build(["div", { "data-secret": "" }, valueTree(value)[2],
    ["span", { class: "badge info", role: "timer", "data-hides": Date.now() + SHOW_MS }]]));
  hideTimer = setTimeout(hideValues, SHOW_MS);
  countDownValue();
  cell.closest("tr").querySelector("[data-hide]").focus();
  if (document.hidden) hideValues();
}

function countDownValue() {
  const badge = document.querySelector("[data-hides]");
  if (badge) setText(badge, `Hides in ${Math.max(1, Math.round((badge.dataset.hides - Date.now()) / 1000))} s`);
}

// copyValue puts a value into the clipboard, and reports whether the browser has allowed that.
function copyValue(value) {
  return navigator.clipboard.writeText(value).then(() => (clipboardDue = Date.now() + SHOW_MS, true), () => false);
}

function hideValues() {
  clearTimeout(hideTimer);
  for (const shown of document.querySelectorAll("td > [data-secret]")) {
    const row = shown.closest("tr"), focused = row.contains(document.activeElement);
    shown.querySelector(".value").replaceChildren();
    shown.remove();
    if (focused) row.querySelector(".btn").focus();
  }
  for (const shown of document.querySelectorAll("[data-secret]")) {
    shown.closest("form")?.classList.remove("done");
    if (shown.contains(document.activeElement)) shown.closest("form")?.querySelector(".primary")?.focus();
    shown.querySelector(".value").replaceChildren();
    shown.replaceWith(build(["p", { class: "muted" }, "The value is hidden again."]));
  }
}

async function copy(pressed) {
  const text = pressed.closest("[data-secret], .command, tr").querySelector("pre");
  try {
    await navigator.clipboard.writeText(text.matches("[data-link]") ? location.origin + text.textContent : text.textContent);
    clipboardDue = text.matches(".value") ? Date.now() + SHOW_MS : Infinity;
    const label = (text) => (pressed.ariaLabel ? (pressed.ariaLabel = text) : setText(pressed, text));
    label("Copied");
    pressed.toggleAttribute("data-copied", true);
    setTimeout(() => (label("Copy"), pressed.removeAttribute("data-copied")), 2000);
  } catch {
    getSelection().selectAllChildren(text);
    notice(build(note("warn", "The browser does not let this page copy. The text is selected: copy it with the keyboard.")));
  }
}

// wipeClipboard is tried each second and at each click, because some browsers allow it only then.
function wipeClipboard() {
  if (Date.now() < clipboardDue || !document.hasFocus()) return;
  navigator.clipboard.writeText(" ").then(() => Date.now() >= clipboardDue && (clipboardDue = Infinity), () => {});
}

// ---- Forms ----

// requestId makes a UUIDv7 (RFC 9562, section 5.7) with the node's time.
function requestId() {
  const time = Math.round(now()).toString(16).padStart(12, "0");
  return `${time.slice(0, 8)}-${time.slice(8)}-7${crypto.randomUUID().slice(15)}`;
}

async function usePasskey({ get, create }) {
  const signal = AbortSignal.timeout(PASSKEY_MS); // the option "timeout" does not end a request
  const credential = await (create
    ? navigator.credentials.create({ signal, publicKey: PublicKeyCredential.parseCreationOptionsFromJSON(create) })
    : navigator.credentials.get({ signal, publicKey: PublicKeyCredential.parseRequestOptionsFromJSON(get) }));
  return JSON.stringify(credential);
}

const PASSKEY_PROBLEMS = {
  InvalidStateError: "This device has a passkey for you already. Use another device.",
  SecurityError: "Passkeys need this page's own name and a valid certificate. Tell an operator.",
  TypeError: "This browser is too old for passkeys. Update it, or use the command line.",
};

// deliver retries a form until the cluster responds. If unsure is set, the form may have taken effect despite the error.
async function deliver(address, body, say) {
  let unsure = false, until = Date.now() + RETRY_MS;
  const touches = {}; // by form field, because each step of an action needs its own signature
  for (let pause = 200; ; pause = Math.min(1.5 * pause, 2000)) {
    const reply = await ask(address, body);
    if (reply.ceremony) {
      const { field } = reply.ceremony;
      if ((touches[field] = (touches[field] ?? 0) + 1) > 3) return { unsure, problem: "The cluster does not accept this passkey. Check your passkeys on your account's page." };
      say(note("", "Confirm with your passkey."));
      try {
        body.set(field, await usePasskey(reply.ceremony));
      } catch (error) {
        return { unsure, problem: PASSKEY_PROBLEMS[error.name] ?? "The passkey was not used. Send the form again to try once more." };
      }
      until = Date.now() + RETRY_MS;
      continue;
    }
    unsure ||= reply.again;
    if (!reply.again || Date.now() > until) return { ...reply, unsure };
    say(note("warn", "Waiting for the cluster. The form is sent again, and takes effect once."));
    await sleep(pause);
  }
}

function clearMarks(parent) {
  for (const text of parent.querySelectorAll(".field-error")) text.remove();
  for (const field of parent.querySelectorAll("[aria-invalid]")) field.ariaInvalid = field.ariaDescribedByElements = null;
}

// markField shows an error under a field, and moves the focus there.
function markField(field, problem) {
  clearMarks(field.form);
  const text = build(["small", { class: "field-error", role: "alert" }, ...note("", problem).slice(2)]);
  (field.closest(".field, fieldset") ?? field.parentElement).append(text);
  field.ariaInvalid = "true";
  field.ariaDescribedByElements = [text];
  field.closest("details")?.setAttribute("open", "");
  field.focus();
}

// fieldOf finds the visible field that an error names as NAME or NAME#INDEX.
function fieldOf(form, reference = "") {
  const [name, index = 0] = reference.split("#");
  const field = [...form.querySelectorAll("input, select, textarea")].filter((field) => field.name === name)[index];
  return name && field?.type !== "hidden" ? field : undefined;
}

const inDoubt = new WeakSet(); // forms that keep their request id

async function submit(form, pressed) {
  if (form.ariaBusy) return;
  form.ariaBusy = "true";
  const result = form.querySelector(":scope > .result") ??
    form.insertBefore(build(["div", { class: "result", role: "status" }]), form.querySelector(":scope > footer"));
  const say = (...trees) => {
    result.replaceChildren(...trees.filter(Boolean).map(build));
    if (!result.isConnected && result.hasChildNodes()) notice(result);
    else if (result.hasChildNodes()) result.scrollIntoView({ block: "nearest" });
  };
  const id = form.querySelector("[name=request-id]");
  if (!inDoubt.has(form)) id.value = requestId();
  const body = new URLSearchParams(new FormData(form, pressed));
  say();
  clearMarks(form);
  const reply = await deliver(pressed?.getAttribute("formaction") ?? form.getAttribute("action"), body, say);
  if (!reply.problem || ["REQUEST_REUSED", "REQUEST_EXPIRED", "RESPONSE_LOST"].includes(reply.reason)) inDoubt.delete(form);
  else if (reply.unsure) inDoubt.add(form);

  const inDialog = form.closest("dialog");
  if (reply.problem) {
    const field = fieldOf(form, reply.field);
    // Invalid input keeps what was typed, except values. After other errors the same form can be sent again.
    if (reply.reason === "INVALID" && !pressed?.matches("[data-preview]")) {
      for (const value of form.querySelectorAll("[data-value]")) value.value = "";
    }
    say(!field && note("bad", reply.problem), inDoubt.has(form) && note("warn", "An earlier try may have taken effect. It is safe to send the form again."));
    if (field) markField(field, reply.problem);
  } else if (reply.go) {
    location.assign(reply.go);
  } else if (reply.value && form.isConnected && form.matches("[data-clipboard]") && await copyValue(reply.value)) {
    await closeDialog();
    notice(build(note("good", `Copied. ${reply.message}`)));
  } else if (reply.value && form.isConnected && byId(reply.into)?.matches("td")) {
    await closeDialog();
    showInRow(byId(reply.into), reply.value);
    notice(build(note("good", reply.message)));
  } else if (inDialog && reply.message && !reply.value && !reply.tree) {
    stale = true;
    await closeDialog();
    notice(build(note("good", reply.message)));
  } else {
    const done = reply.message || reply.value;
    if (done) HTMLFormElement.prototype.reset.call(form); // a field may be called "reset"
    if (reply.value) hideValues();
    if (inDialog) stale ||= Boolean(reply.message);
    else if (reply.message && !reply.value) await refresh();
    const into = reply.tree && byId(reply.into);
    if (into) into.replaceChildren(...(reply.tree ?? []).map(build));
    if (into) into.scrollIntoView({ block: "nearest" }); // in a narrow window, it is below the fields
    say(reply.message && note("good", reply.message), reply.value && valueTree(reply.value), ...(into ? [] : reply.tree ?? []));
    if (inDialog && done) {
      form.classList.add("done");
      result.querySelector("button")?.focus();
    }
    if (reply.value) hideTimer = setTimeout(hideValues, SHOW_MS);
    if (document.hidden || !form.isConnected) hideValues();
  }
  form.ariaBusy = null;
}

// ---- Start ----

// Captured, because the event of a form in the result of another form does not bubble.
addEventListener("submit", (event) => {
  if (event.target.matches("#close-dialog")) {
    event.preventDefault();
    return closeDialog();
  }
  if (event.target.getAttribute("method") !== "post") return;
  event.preventDefault();
  submit(event.target, event.submitter);
}, true);

addEventListener("click", (event) => {
  const link = event.target.closest("a[href]")?.getAttribute("href");
  const plain = !(event.ctrlKey || event.metaKey || event.shiftKey || event.altKey);
  if (link && plain && new URL(link, location).searchParams.has("dialog") && screenOf(link) === here()) {
    event.preventDefault();
    event.target.closest(":popover-open")?.hidePopover();
    return openDialog(link);
  }
  if (event.target.matches("dialog.switcher")) return closeDialog(); // a click on the backdrop
  const pressed = event.target.closest("button") ?? event.target;
  if (pressed.matches("[data-copy]")) return copy(pressed);
  if (pressed.matches("[data-hide]")) hideValues();
  if (pressed.matches("[data-stay]")) refresh();
  if (pressed.matches("[data-close]")) byId("notice").replaceChildren();
  if (pressed.matches("[data-add]")) addRow(byId(pressed.dataset.add));
  wipeClipboard();
});

addEventListener("close", ({ target }) => target.isConnected && closeDialog(), true); // the Escape key
addEventListener("popstate", () => (new URLSearchParams(location.search).has("dialog") ? openDialog(location.href) : closeDialog()));

// An answer to a question is valid only for the input that it was about.
addEventListener("input", ({ target }) => target.form?.querySelector("[data-question]")?.remove());

addEventListener("change", ({ target }) => {
  if (target.matches("[type=file][data-into]")) readFile(target.files[0], byId(target.dataset.into));
  if (!target.matches("[data-reload]")) return;
  const url = new URL(location);
  url.searchParams.set(`d.${target.name}`, target.value);
  openDialog(url.href, true);
});

addEventListener("paste", ({ target }) => target.matches("[data-drop]") && setTimeout(preview, 0, target.form));
for (const type of ["dragover", "drop"]) {
  addEventListener(type, (event) => {
    const area = document.querySelector("textarea[data-drop]");
    if (!area || !event.dataTransfer.types.includes("Files")) return;
    event.preventDefault();
    if (type === "drop") readFile(event.dataTransfer.files[0], area);
  });
}

for (const type of ["pointermove", "pointerdown"]) byId("screen").addEventListener(type, () => (aimed = performance.now()));

document.addEventListener("visibilitychange", () => {
  if (document.hidden) hideValues();
  else if (root.dataset.live === "paused") listen();
});
addEventListener("focus", () => sessionState === "ended" && refresh()); // the user may have logged in from another tab

// A browser may keep the page for "back", in spite of no-store.
addEventListener("pagehide", () => {
  hideValues();
  for (const form of document.querySelectorAll("form[method=post]")) HTMLFormElement.prototype.reset.call(form);
  if (root.dataset.live) hangUp("closed", "");
});
addEventListener("pageshow", (event) => event.persisted && location.reload());

// takeCode moves the code of a one-time link out of the address.
function takeCode() {
  const fields = document.querySelectorAll("[data-fragment]");
  if (!fields.length || !location.hash || byId(location.hash.slice(1))) return;
  for (const field of fields) field.value = location.hash.slice(1);
  history.replaceState(null, "", here());
  document.querySelector("form[data-auto]")?.requestSubmit();
}
addEventListener("hashchange", takeCode);

setInterval(() => {
  countDown();
  countDownValue();
  wipeClipboard();
}, 1000);
setInterval(() => document.querySelectorAll("time[data-ago]").forEach(adapt), 10_000);

document.querySelectorAll("time, data, [data-script]").forEach(adapt);
countDown();
takeCode();
showDialog();
if (root.dataset.live) listen();
