// Search over the sections in MkDocs' search_index.json. MkDocs' own script takes seconds to index the manual at each
// search, and reads "-" and ":" as operators, so it fails on options and pasted error messages.
"use strict";

(async () => {
  const input = document.getElementById("mkdocs-search-query");
  const output = document.getElementById("mkdocs-search-results");
  if (!input || !output) return;

  const MAX_RESULTS = 30;
  const EXCERPT_CHARACTERS = 280;
  const STOP_WORDS = new Set("a an and can do does for how i in is my of the to what why".split(" "));
  const BACKGROUND_PAGES = /^(internals\/|advisories|changelog|contributing)/;

  const element = (tag, properties, ...children) => {
    const made = Object.assign(document.createElement(tag), properties);
    made.append(...children);
    return made;
  };
  const count = (text, pattern) => (text.match(pattern) ?? []).length;

  // A word matches at the start of a word, without its ending: "removing" finds "remove" and "removed".
  function patternsOf(query) {
    const words = query.match(/[\p{L}\p{N}_]+/gu) ?? [];
    const telling = words.filter((word) => !STOP_WORDS.has(word));
    const stems = (telling.length ? telling : words).map((word) => word.replace(/(?<=.{4})(ing|ed|es|e|s|y)$/, ""));
    return [...new Set(stems)].map((stem) => new RegExp(`(?<![\\p{L}\\p{N}])${stem}`, "giu"));
  }

  // The sections that have most of the words. Words in a heading, and words in the query's order, count most.
  function search(sections, query, patterns) {
    const words = query.split(/\s+/);
    const pairs = words.slice(1).map((word, index) => [words[index], word]);
    const telling = pairs.filter((pair) => !pair.some((word) => STOP_WORDS.has(word)));
    const phrases = [query, ...telling.map((pair) => pair.join(" "))];
    const hits = sections.map((section) => {
      const scores = patterns.map((pattern) => {
        const inText = count(section.text, pattern);
        const inHeadings = 2 * Math.sign(count(section.title, pattern)) + Math.sign(count(section.page, pattern)) / 2;
        return inHeadings + inText / (inText + 1 + section.text.length / 1500);
      });
      const found = phrases.filter((phrase) => section.lowerCase.includes(phrase));
      const score = scores.reduce((sum, one) => sum + one, 2 * found.length);
      const weight = BACKGROUND_PAGES.test(section.location) ? 0.6 : 1;
      return { section, words: scores.filter(Boolean).length, score: weight * score };
    });
    const most = Math.max(1, ...hits.map((hit) => hit.words));
    const least = most > 3 ? most - 1 : most; // a pasted message has words that the manual does not quote
    return hits.filter((hit) => hit.words >= least).sort((first, second) => second.score - first.score);
  }

  function result({ location, page, title, text }, query, patterns) {
    const positions = [text.toLowerCase().indexOf(query), ...patterns.map((pattern) => text.search(pattern))];
    const position = positions.find((one) => one >= 0) ?? 0;
    const start = text.lastIndexOf(" ", position - EXCERPT_CHARACTERS / 4) + 1;
    const end = start + EXCERPT_CHARACTERS;
    const excerpt = (start ? "… " : "") + text.slice(start, end) + (end < text.length ? " …" : "");
    const link = element("a", { href: location }, title === page ? page : `${page} › ${title}`);
    return element("article", {}, element("h3", {}, link), element("p", {}, excerpt));
  }

  function show(sections) {
    const query = input.value.trim().toLowerCase();
    const patterns = patternsOf(query);
    const hits = search(sections, query, patterns);
    const partly = hits.length && hits.every((hit) => hit.words < patterns.length) ? ", none with all of the words" : "";
    const shown = hits.length > MAX_RESULTS ? `; the first ${MAX_RESULTS} are shown` : "";
    output.replaceChildren(
      element("p", {}, `Sections found: ${hits.length}${partly}${shown}.`),
      ...hits.slice(0, MAX_RESULTS).map((hit) => result(hit.section, query, patterns)),
    );
  }

  let entries;
  try {
    entries = (await (await fetch("search/search_index.json")).json()).docs;
  } catch {
    output.textContent = "The search index cannot be loaded. Open the site through a web server: make serve-site";
    return;
  }
  const titles = new Map(entries.map((entry) => [entry.location, entry.title]));
  const sections = entries
    .filter((entry) => entry.location.includes("#"))
    .map((entry) => ({
      ...entry,
      page: titles.get(entry.location.split("#")[0]) ?? "",
      lowerCase: `${entry.title} ${entry.text}`.toLowerCase(),
    }));
  input.value = new URLSearchParams(window.location.search).get("q") ?? "";
  input.addEventListener("input", () => show(sections));
  show(sections);
})();
