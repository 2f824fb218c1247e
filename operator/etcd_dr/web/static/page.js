// Keeps the status page up to date by fetching it again and replacing the sections that changed. The server renders all
// HTML. Without JavaScript, the page still works and reloads with a meta refresh.
"use strict";
(() => {
  const REFRESH_INTERVAL_MS = 5000;
  const main = document.getElementById("main");
  const connectionWarning = document.getElementById("lost");
  const connectionAlert = document.getElementById("lost-alert");
  const connectionAge = document.getElementById("lost-age"); // Outside the alert, which is read out when it changes.
  const announcer = document.getElementById("said");
  const serverHtml = new Map(); // The last HTML received for each section ID, without the copy buttons.
  let skewMs = 0; // How far the server's clock is ahead of the browser's. Ages use the server's clock.
  let failures = 0;
  let timer = 0;
  let lastRequestId = 0; // Requests are numbered, so that a delayed response cannot overwrite a newer response.
  let lastAppliedId = 0;

  const formatAge = (seconds) => {
    const future = seconds < -1;
    const s = Math.abs(seconds);
    const unit = [["d", 86400], ["h", 3600], ["m", 60]].find(([, size]) => s >= 2 * size);
    const text = unit ? Math.floor(s / unit[1]) + unit[0] : Math.floor(s) + "s";
    if (future) return "in " + text;
    return (seconds < 0 ? "0s" : text) + " ago";
  };

  const updateAges = () => {
    const now = Date.now() + skewMs;
    for (const time of document.querySelectorAll("time.age")) {
      const text = formatAge((now - Date.parse(time.dateTime)) / 1000);
      if (time.textContent !== text) time.textContent = text;
    }
    for (const status of document.querySelectorAll("[data-overdue-at]:not(.overdue)")) {
      if (now <= Date.parse(status.dataset.overdueAt)) continue;
      status.classList.add("overdue");
      for (const label of status.querySelectorAll(".if-overdue")) label.hidden = false;
    }
    if (failures > 1) connectionAge.textContent = "(" + formatAge((now - Date.parse(main.dataset.renderedAt)) / 1000) + ")";
  };

  const copyCommand = async (code, button) => {
    try {
      await navigator.clipboard.writeText(code.textContent);
      button.textContent = "copied";
    } catch {
      getSelection().selectAllChildren(code); // The clipboard API requires TLS, so select the text instead.
      button.textContent = "selected";
    }
    setTimeout(() => { button.textContent = "copy"; }, 2000);
  };

  // A browser would otherwise break a line inside an option, such as between the two hyphens of --cluster.
  const keepWordsTogether = (code) => {
    const asNode = (text) => text.trim() ? Object.assign(document.createElement("span"), { textContent: text }) : text;
    code.replaceChildren(...code.textContent.split(/(\s+)/).map(asNode));
  };

  const addCopyButtons = (root) => {
    root.querySelectorAll("code.command").forEach((code, number) => {
      keepWordsTogether(code);
      const button = document.createElement("button");
      button.type = "button";
      button.className = "copy";
      button.id = root.id + "-copy-" + number;
      button.textContent = "copy";
      button.setAttribute("aria-label", "Copy " + code.textContent);
      button.addEventListener("click", () => copyCommand(code, button));
      code.after(button);
    });
  };

  const isBeingSelected = (section) => {
    const selection = getSelection();
    return selection !== null && !selection.isCollapsed && selection.containsNode(section, true);
  };

  const applyUpdate = (newPage) => {
    const newMain = newPage.getElementById("main");
    const hasNewCheck = newMain.dataset.checks !== main.dataset.checks;
    const openIds = Array.from(document.querySelectorAll("details[open]"), (details) => details.id);
    for (const incoming of newPage.querySelectorAll("[data-live]")) {
      const displayed = document.getElementById(incoming.id);
      const source = incoming.outerHTML;
      if (displayed === null || serverHtml.get(incoming.id) === source) continue;
      // A click on a command selects it, so a selection must not hold back the result of a health check.
      if (!hasNewCheck && isBeingSelected(displayed)) continue;
      if (incoming.dataset.say && incoming.dataset.say !== displayed.dataset.say) {
        announcer.textContent = incoming.dataset.say;
      }
      const focusedId = displayed.contains(document.activeElement) ? document.activeElement.id : "";
      serverHtml.set(incoming.id, source);
      const replacement = document.importNode(incoming, true);
      displayed.replaceWith(replacement);
      addCopyButtons(replacement);
      for (const details of replacement.querySelectorAll("details")) details.open = openIds.includes(details.id);
      if (focusedId) document.getElementById(focusedId)?.focus({ preventScroll: true });
    }
    document.title = newPage.title;
    Object.assign(main.dataset, newMain.dataset);
    skewMs = Date.parse(main.dataset.renderedAt) - Date.now();
  };

  const showConnection = (state) => {
    document.body.dataset.connection = state;
    connectionWarning.hidden = state !== "lost";
    const message = state !== "lost" ? "" :
      "Connection lost. This page was last updated at " + main.dataset.renderedAt.slice(11, 19) + " UTC";
    if (connectionAlert.textContent !== message) connectionAlert.textContent = message;
    if (state === "lost") document.title = "Connection lost · etcd-dr";
  };

  const refresh = async () => {
    clearTimeout(timer);
    const requestId = ++lastRequestId;
    try {
      const response = await fetch(location.href, { cache: "no-store", signal: AbortSignal.timeout(10000) });
      if (response.status === 401) { location.reload(); return; }
      if (!response.ok) throw new Error("status " + response.status);
      const page = await response.text();
      if (requestId > lastAppliedId) {
        lastAppliedId = requestId;
        applyUpdate(new DOMParser().parseFromString(page, "text/html"));
      }
      failures = 0;
      showConnection("ok");
    } catch {
      failures += 1;
      if (failures > 1) showConnection("lost"); // Ignore a single failed request.
    }
    updateAges();
    clearTimeout(timer); // Requests can overlap.
    if (!document.hidden) timer = setTimeout(refresh, REFRESH_INTERVAL_MS);
  };

  skewMs = Date.parse(main.dataset.renderedAt) - Date.now();
  for (const section of document.querySelectorAll("[data-live]")) {
    serverHtml.set(section.id, section.outerHTML);
    addCopyButtons(section);
  }
  document.addEventListener("visibilitychange", () => { if (!document.hidden) refresh(); });
  setInterval(updateAges, 1000);
  timer = setTimeout(refresh, 1000);
})();
