// Finds a visible element by its name. An exact name wins over a part of one. Among equals, the form or <details> with the focus wins.
(kinds, name) => {
  if (document.readyState != "complete") throw Error("the page is still loading");
  if (document.querySelector("#dialog[aria-busy]")) throw Error("a dialog is still loading");
  const css = name.startsWith("css=");
  let found = [...(document.querySelector("dialog:modal") ?? document).querySelectorAll(css ? name.slice(4) : kinds)].filter(e => e.checkVisibility() && !e.disabled);
  if (!css) {
    const names = e => [e.innerText, e.ariaLabel, e.name, ...[...e.labels ?? []].map(l => l.innerText)].filter(Boolean).map(s => s.replace(/\s+/g, " ").trim());
    const exact = found.filter(e => names(e).includes(name));
    found = exact.length ? exact : found.filter(e => names(e).some(s => s.includes(name)));
  }
  if (!found.length) throw Error("nothing visible is called " + name);
  const near = document.activeElement.closest("form, details");
  return found.find(e => near?.contains(e) && !e.matches("[open] > summary")) ?? found[0];
}
