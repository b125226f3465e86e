// The entry point: the frame around all pages, and the choice of a page by its address.

import { render } from "preact";
import { useEffect, useRef, useState } from "preact/hooks";
import { html, navigate, useCluster } from "./hooks.js";
import { AuditPage } from "./pages/audit.js";
import { ClusterPage } from "./pages/cluster.js";
import { DeployPage, EditStackPage } from "./pages/deploy.js";
import { EventsPage } from "./pages/events.js";
import { ImagesPage } from "./pages/images.js";
import { LoginPage } from "./pages/login.js";
import { ServiceLogsPage, StackLogsPage } from "./pages/logs.js";
import { NetworksPage } from "./pages/networks.js";
import { NodePage } from "./pages/node.js";
import { NodesPage } from "./pages/nodes.js";
import { SecretsPage } from "./pages/secrets.js";
import { ServicePage } from "./pages/service.js";
import { ServicesPage } from "./pages/services.js";
import { StackPage } from "./pages/stack.js";
import { StacksPage } from "./pages/stacks.js";
import { UsersPage } from "./pages/users.js";
import { VolumesPage } from "./pages/volumes.js";
import { Loading, Message, NotFound } from "./parts/basics.js";
import { LastOutcome } from "./parts/plan.js";
import { logOut } from "./socket.js";
import { canDeploy, cluster, isAdmin, start } from "./store.js";

// "*" stands for the name of a stack, service or node. The pages with a title are in the menu.
const PAGES = [
  { path: "", title: "Overview", Page: ClusterPage },
  { path: "stacks", title: "Stacks", Page: StacksPage },
  { path: "stacks/*", Page: StackPage },
  { path: "stacks/*/logs", Page: StackLogsPage },
  { path: "stacks/*/edit", Page: EditStackPage, isAllowed: canDeploy },
  { path: "deploy", Page: DeployPage, isAllowed: canDeploy },
  { path: "services", title: "Services", Page: ServicesPage },
  { path: "services/*", Page: ServicePage },
  { path: "services/*/logs", Page: ServiceLogsPage },
  { path: "nodes", title: "Nodes", Page: NodesPage },
  { path: "nodes/*", Page: NodePage },
  { path: "volumes", title: "Volumes", Page: VolumesPage },
  { path: "images", title: "Images", Page: ImagesPage },
  { path: "networks", title: "Networks", Page: NetworksPage },
  { path: "secrets", title: "Secrets", Page: SecretsPage },
  { path: "events", title: "Events", Page: EventsPage },
  { path: "users", title: "Users", Page: UsersPage, isAllowed: isAdmin },
  { path: "audit", title: "Audit", Page: AuditPage, isAllowed: () => cluster.user.hasAudit },
];

function App() {
  useCluster();
  const main = useRef(/** @type {HTMLElement | null} */ (null));
  const [, first, name = "", view] = useAddress(main).split("/").map(decodePart);
  const pages = PAGES.filter((one) => one.isAllowed?.() ?? true);
  const path = [first, name && "*", view].filter(Boolean).join("/");
  const Page = pages.find((one) => one.path === path)?.Page ?? NotFound;
  const section = pages.find((one) => one.path === first);
  // Without a quorum no row arrives, and only the managers can be shown.
  const canShowPage = cluster.isListed || (cluster.report && !cluster.nodes.size && Page === ClusterPage);
  useEffect(
    () => void (document.title = [name || section?.title, "swarm"].filter(Boolean).join(" · ")),
    [name, section],
  );
  if (cluster.loginReason) return html`<${LoginPage} reason=${cluster.loginReason} />`;
  return html`
    <${Header} key=${location.href} pages=${pages.filter((one) => one.title)} section=${section} />
    <main class=${cluster.problem ? "stale" : ""} ref=${main} tabindex="-1">
      <div role="status">
        ${cluster.problem && html`<p class="notice"><${Message} text=${cluster.problem} /> ${cluster.isListed && "You see the last known state."}</p>`}
      </div>
      <${LastOutcome} />
      ${canShowPage ? html`<${Page} key=${location.href} name=${name} />` : html`<${Loading} />`}
    </main>
  `;
}

/** On a narrow screen, a button opens the menu. */
function Header({ pages, section }) {
  const [isOpen, setOpen] = useState(false);
  return html`
    <header>
      <a class="brand" href="/"><img src="/static/icon.svg" alt="" width="22" height="22" />swarm</a>
      <button class="menu" aria-expanded=${isOpen} onClick=${() => setOpen(!isOpen)}>Menu</button>
      <nav aria-label="Pages">
        ${pages.map((one) => html`<a href="/${one.path}" aria-current=${one === section ? "page" : undefined}>${one.title}</a>`)}
        ${cluster.visitor.grafana && html`<a href="${cluster.visitor.grafana}/d/swarm" target="_blank">Grafana</a>`}
        <span class="quiet visitor">${cluster.isConnected && describeVisitor()}</span>
        ${cluster.visitor.canLogOut && html`<button class="link" onClick=${logOut}>Log out</button>`}
      </nav>
    </header>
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
document.body.replaceChildren();
render(html`<${App} />`, document.body);
