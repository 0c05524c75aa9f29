// The conveniences of all pages. Every page also works without them.

/** Reports the browser's time zone, and loads the page again with it. */
async function reportZone() {
  const { zone: known, prefer } = document.documentElement.dataset;
  const zone = Intl.DateTimeFormat().resolvedOptions().timeZone;
  // A browser that keeps no cookies would otherwise load the page for ever.
  if (!prefer || zone === (known || "UTC") || sessionStorage.getItem(prefer) === zone) return;
  sessionStorage.setItem(prefer, zone);
  await fetch(`${prefer}?${new URLSearchParams({ zone })}`);
  location.reload();
}

/**
 * Moves the focus to the go-to box on `/`.
 * @param {KeyboardEvent} event
 */
function focusGoTo(event) {
  const isTyping = event.target instanceof Element && event.target.matches("input, textarea, select");
  if (event.key !== "/" || isTyping || event.ctrlKey || event.metaKey || event.altKey) return;
  event.preventDefault();
  document.getElementById("go")?.focus();
}

/**
 * Copies the command beside a button.
 * @param {MouseEvent} event
 */
async function copyCommand({ target }) {
  if (!(target instanceof HTMLButtonElement) || !target.matches(".copy") || !target.dataset.done) return;
  await navigator.clipboard.writeText(target.parentElement?.querySelector("code")?.textContent ?? "");
  const { done } = target.dataset;
  const label = target.textContent;
  if (label === done) return;
  target.textContent = done;
  setTimeout(() => (target.textContent = label), 1500);
}

/** @param {ParentNode} root */
function showCopyButtons(root) {
  // Browsers provide the clipboard only on localhost and over HTTPS.
  if (!isSecureContext) return;
  for (const button of root.querySelectorAll("button.copy")) button.removeAttribute("hidden");
}

/**
 * Returns the text of a file, or null if it is not UTF-8. A byte order mark is part of the text.
 * @param {Uint8Array} bytes
 */
function textOf(bytes) {
  try {
    return new TextDecoder("utf-8", { fatal: true, ignoreBOM: true }).decode(bytes);
  } catch {
    return null;
  }
}

/**
 * Copies a chosen file into the field that `data-into` names. A form changes line endings and cannot hold other bytes
 * than UTF-8, so a file that would not survive is entered as hexadecimal digits, and the field's form says so.
 * @param {Event} event
 */
async function readFile({ target }) {
  if (!(target instanceof HTMLInputElement) || !target.dataset.into) return;
  const field = target.form?.elements.namedItem(target.dataset.into);
  const form = target.form?.elements.namedItem(`${target.dataset.into}_as`);
  const file = target.files?.[0];
  if (!file || !(field instanceof HTMLTextAreaElement) || !(form instanceof HTMLSelectElement)) return;

  const bytes = new Uint8Array(await file.arrayBuffer());
  const text = textOf(bytes);
  if (text !== null && ["schema", "int32", "int64"].includes(form.value)) {
    field.value = text.replace(/^\uFEFF/u, "");
  } else if (text !== null && form.value !== "hex" && !text.includes("\r") && !text.includes("\0")) {
    field.value = text;
  } else {
    field.value = Array.from(bytes, (byte) => byte.toString(16).padStart(2, "0")).join("");
    form.value = "hex";
  }
}

/** The age of a reading, in seconds, from which it is marked. */
const OLD_S = 60;
const FETCH_TIMEOUT_MS = 60_000;
/** The time at which the shown age was true. */
let ageSince = Date.now();

/**
 * Whether a replacement would take away the reader's focus, selection, input or open details.
 * @param {Element} element
 */
function isInUse(element) {
  const selection = getSelection();
  const isSelected = selection?.isCollapsed === false && selection.containsNode(element, true);
  const edited = "input[data-edited]:is(:checked, :not([type=checkbox])), select[data-edited]";
  return isSelected || element.matches(`:has(:focus-visible, details[open], ${edited})`);
}

/**
 * Replaces the content of an element by that of its twin in a newer page.
 * @param {Element} element
 * @param {Document} page
 */
function renew(element, page) {
  const scrolled = [...element.querySelectorAll(".wide")].map((table) => table.scrollLeft);
  element.replaceChildren(...(page.getElementById(element.id)?.childNodes ?? []));
  element.querySelectorAll(".wide").forEach((table, position) => (table.scrollLeft = scrolled[position] ?? 0));
  showCopyButtons(element);
}

/**
 * Shows a newer version of this page. The headline is always renewed, and the age only together with all content.
 * @param {Document} page
 */
function show(page) {
  const live = page.getElementById("main")?.dataset.live;
  // The subject is gone, the login has ended, or an outage has begun or ended.
  if (!live || page.title !== document.title) return location.reload();
  document.getElementById("main")?.setAttribute("data-live", live);
  for (const element of document.querySelectorAll("#answer, #cluster-state, #entries:not(:has(:focus-visible))")) renew(element, page);
  const isHeld = [...document.querySelectorAll("#content")].some(isInUse);
  document.getElementById("held")?.toggleAttribute("hidden", !isHeld);
  if (isHeld) return;
  for (const element of document.querySelectorAll("#content, #age")) renew(element, page);
  ageSince = Date.now();
  showAge();
}

/** Counts the age on, so that a page that is no longer renewed does not look current. */
function showAge() {
  const age = document.querySelector("#age [data-age]");
  if (!(age instanceof HTMLElement)) return;
  const seconds = Number(age.dataset.age) + Math.floor((Date.now() - ageSince) / 1000);
  const unit = [120, 7200].filter((from) => seconds >= from).length;
  age.textContent = `${Math.floor(seconds / 60 ** unit)} ${age.dataset.units?.split(" ")[unit]}`;
  age.closest(".age")?.classList.toggle("warn", seconds >= OLD_S);
}

/** Loads the page again at the interval in seconds that `data-live` names, and as soon as its tab is shown. */
async function keepFresh() {
  const main = document.getElementById("main");
  if (!main?.dataset.live) return;
  setInterval(showAge, 1000);
  /** @type {(value?: unknown) => void} */
  let wake = () => {};
  document.addEventListener("visibilitychange", () => wake());
  for (;;) {
    await new Promise((resolve) => setTimeout((wake = resolve), Number(main.dataset.live) * 1000));
    if (document.hidden) continue;
    const response = fetch(location.href, { signal: AbortSignal.timeout(FETCH_TIMEOUT_MS) });
    const page = new DOMParser().parseFromString(await response.then((answer) => answer.text()).catch(() => ""), "text/html");
    // A proxy may have answered in the console's place.
    const isOwn = page.querySelector("#main > #answer") !== null;
    document.getElementById("stale")?.toggleAttribute("hidden", isOwn);
    if (isOwn) show(page);
  }
}

document.addEventListener("input", ({ target }) => target instanceof Element && target.setAttribute("data-edited", ""));
document.addEventListener("keydown", focusGoTo);
document.addEventListener("click", copyCommand);
document.addEventListener("change", readFile);
showCopyButtons(document);
void keepFresh();
// Without storage or a connection, times stay in UTC.
reportZone().catch(() => {});
