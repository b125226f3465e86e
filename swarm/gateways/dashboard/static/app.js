// The entry point: the frame around all pages, and the choice of a page by its address.

import { render } from "preact";
import { useEffect, useRef, useState } from "preact/hooks";
import { html, navigate, useCluster } from "./hooks.js";
import { ClusterPage } from "./pages/cluster.js";
import { DeployPage } from "./pages/deploy.js";
import { EventsPage } from "./pages/events.js";
import { LoginPage } from "./pages/login.js";
import { NodePage } from "./pages/node.js";
import { NodesPage } from "./pages/nodes.js";
import { ServicePage } from "./pages/service.js";
import { ServicesPage } from "./pages/services.js";
import { NotFound } from "./parts/basics.js";
import { logOut } from "./socket.js";
import { canDeploy, cluster, start } from "./store.js";

// `List` is the page at /PATH, and `Detail` is the page at /PATH/NAME.
const SECTIONS = [
  { path: "", title: "Cluster", List: ClusterPage },
  { path: "services", title: "Services", List: ServicesPage, Detail: ServicePage },
  { path: "nodes", title: "Nodes", List: NodesPage, Detail: NodePage },
  { path: "events", title: "Events", List: EventsPage },
  { path: "deploy", title: "Deploy", List: DeployPage, isShown: canDeploy },
];

function App() {
  useCluster();
  const main = useRef(/** @type {HTMLElement | null} */ (null));
  const [, path, name = ""] = useAddress(main).split("/").map(decodePart);
  const sections = SECTIONS.filter((one) => one.isShown?.() ?? true);
  const section = sections.find((one) => one.path === path);
  const Page = (name ? section?.Detail : section?.List) ?? NotFound;
  // Every cluster has a node. Until the nodes are known, only the managers can be shown.
  const canShowPage = cluster.nodes.size > 0 || (cluster.report && Page === ClusterPage);
  useEffect(
    () => void (document.title = `${name || section?.title || "Not found"} · swarm`),
    [name, section],
  );
  if (cluster.loginReason) return html`<${LoginPage} reason=${cluster.loginReason} />`;
  return html`
    <header>
      <img src="/static/icon.svg" alt="" width="22" height="22" />
      <strong>swarm</strong>
      <nav aria-label="Pages">
        ${sections.map((one) => html`<a href="/${one.path}" aria-current=${one === section ? "page" : undefined}>${one.title}</a>`)}
        ${cluster.visitor.grafana && html`<a href="${cluster.visitor.grafana}/d/swarm" target="_blank">Grafana</a>`}
      </nav>
      <span class="quiet">${cluster.isConnected && describeVisitor()}</span>
      ${cluster.visitor.canLogOut && html`<button class="link" onClick=${logOut}>Log out</button>`}
    </header>
    <main ref=${main} tabindex="-1">
      <div role="status">
        ${cluster.problem && html`<p class="notice">${cluster.problem} ${cluster.nodes.size > 0 && "You see the last known state."}</p>`}
      </div>
      ${canShowPage && html`<${Page} key=${location.href} name=${name} />`}
    </main>
  `;
}

/** Decode a part of the address. A malformed part stays as it is. */
function decodePart(text) {
  try {
    return decodeURIComponent(text);
  } catch {
    return text;
  }
}

function describeVisitor() {
  const { name, role, stacks } = cluster.user;
  const rights = stacks.length > 0 ? `${role} of ${stacks.join(", ")}` : role;
  return [cluster.visitor.name || name, rights].filter(Boolean).join(", ");
}

/** Return the path of the current page. A new page gets the focus, as it would after a load. */
function useAddress(main) {
  const [, setAddress] = useState(location.href);
  useEffect(() => {
    addEventListener("popstate", () => {
      setAddress(location.href);
      main.current.focus({ preventScroll: true });
      scrollTo(0, 0);
    });
  }, []);
  return location.pathname;
}

// Follow our own links without loading the page again, which would close the connection.
addEventListener("click", (event) => {
  const link = /** @type {Element} */ (event.target).closest("a");
  if (link?.origin !== location.origin || link.target || event.ctrlKey || event.metaKey || event.shiftKey)
    return;
  event.preventDefault();
  navigate(link.href);
});

start();
render(html`<${App} />`, document.body);
