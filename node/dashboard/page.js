// Times in the reader's zone, and a page that follows a running round; without it the page is complete too.
const EVERY_MS = 3000;
const TIMEOUT_MS = 30000;
const FOCUSABLE = "a, summary, button, input, textarea, select, [tabindex]";

function localTimes() {
  for (const time of document.querySelectorAll("time")) {
    time.textContent = new Date(time.dateTime).toLocaleString();
  }
}

// A refresh must not close an open section or scroll a table back to its start.
function replaceKeepingView(old, fresh) {
  const selector = "details, .wide";
  const views = [...old.querySelectorAll(selector)].map(({ open, scrollLeft }) => ({ open, scrollLeft }));
  old.replaceWith(fresh);
  fresh.querySelectorAll(selector).forEach((element, index) => Object.assign(element, views[index]));
}

// Screen readers announce every change of the banner, so an unchanged one stays.
function showBanner(...notices) {
  const banner = document.getElementById("banner");
  const text = notices.map((notice) => notice.textContent).join("");
  if (banner.textContent.trim() !== text) banner.replaceChildren(...notices);
}

function headline(page) {
  return ["#banner", "h1"].map((selector) => page.querySelector(selector)?.textContent.trim()).join();
}

async function follow() {
  if (document.hidden || !document.querySelector("main[data-follows]")) return;
  try {
    // A redirect means that the session has ended. It may lead to a single sign-on, which a script cannot follow.
    const options = { redirect: "manual", headers: { accept: "text/html" }, signal: AbortSignal.timeout(TIMEOUT_MS) };
    const answer = await fetch(location.href, options);
    if (answer.type === "opaqueredirect") {
      document.querySelector("main").removeAttribute("data-follows"); // another reload would interrupt a slow sign-on
      return location.reload();
    }
    const page = new DOMParser().parseFromString(await answer.text(), "text/html");
    const shown = document.querySelector("main");
    const fresh = page.querySelector("main");
    if (!fresh) throw new Error("a proxy answered in the node's place");
    // Focus or a selection postpones a refresh, but never one that changes the heading or the banner.
    const focused = [...shown.querySelectorAll(FOCUSABLE)].indexOf(document.activeElement);
    const isInUse = shown.contains(document.activeElement) || !getSelection().isCollapsed;
    if (!isInUse || headline(page) !== headline(document)) {
      replaceKeepingView(shown, fresh);
      fresh.querySelectorAll(FOCUSABLE)[focused]?.focus({ preventScroll: true });
    }
    document.querySelector("footer").replaceWith(page.querySelector("footer"));
    showBanner(...page.querySelectorAll("#banner > *"));
    localTimes();
  } catch {
    const textContent = "This page is out of date: its node does not answer.";
    showBanner(Object.assign(document.createElement("p"), { className: "notice error", textContent }));
    Object.assign(document.querySelector("h1.good") ?? {}, { className: "", textContent: "Health unknown" });
    document.querySelector("footer").textContent = "The node is not responding. Retrying.";
  }
}

// A chosen file is sent as the text of a field, where it can also be pasted.
for (const input of document.querySelectorAll("input[data-fills]")) {
  input.addEventListener("change", async () => {
    document.getElementById(input.dataset.fills).value = (await input.files[0]?.text()) ?? "";
  });
}

// A form works once, so a double click must not send it twice.
for (const form of document.querySelectorAll("main form")) {
  form.addEventListener("submit", () => (form.querySelector("button").disabled = true));
}

// A link from a notification or a bookmark lacks the session's folder. Unlike cookies, local storage is per port.
function resumeSession() {
  const root = new URL(".", document.currentScript.src).pathname;
  const [, base, folder] = root.match(/^(.*?)(session-[0-9a-f]{32}\/)?$/);
  const key = `bflnode-session ${base}`;
  const stored = localStorage.getItem(key);
  if (folder && document.querySelector("form[action$='/logout']")) {
    localStorage.setItem(key, folder);
  } else if (stored && document.querySelector("form[data-resumes]")) {
    localStorage.removeItem(key); // an ended session leads back here, and a valid one stores it again
    location.replace(`${base}${stored}login${location.search}`);
  }
}

localTimes();
if (document.querySelector("main[data-follows]")) setInterval(follow, EVERY_MS);
document.addEventListener("visibilitychange", follow);
resumeSession(); // last, because a browser may forbid storage
