// Times in the reader's zone, and a page that follows a running round; without it the page is complete too.
const EVERY_MS = 3000;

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

async function follow() {
  const shown = document.querySelector("main");
  if (document.hidden || shown.contains(document.activeElement) || !getSelection().isCollapsed) return;
  try {
    const answer = await fetch(location.href);
    const page = new DOMParser().parseFromString(await answer.text(), "text/html");
    replaceKeepingView(shown, page.querySelector("main"));
    document.querySelector("footer").replaceWith(page.querySelector("footer"));
    localTimes();
  } catch {
    document.querySelector("footer").textContent = "The node is not responding. Retrying.";
  }
}

localTimes();
if (document.querySelector("main[data-follows]")) setInterval(follow, EVERY_MS);
