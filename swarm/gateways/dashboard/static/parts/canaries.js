// The canaries of a stack or a service, with the buttons that end them.

import { html } from "../hooks.js";
import { canChange } from "../store.js";
import { Message, ServiceLink } from "./basics.js";
import { ChangeButton } from "./plan.js";

/** With `stack`, the buttons act on the whole release. @param {{services: import("../store.js").Service[], stack?: string}} props */
export function Canaries({ services, stack }) {
  const waiting = services.filter((service) => service.hasCanary);
  if (!waiting.length) return null;
  const [{ id, name }] = waiting;
  const target = stack ? { stack } : { id };
  return html`
    <div class="notice canaries" role="group" aria-label="Canaries">
      <div>
        ${waiting.map(
          (service) => html`
          <p><${ServiceLink} service=${service} />: <${Message} text=${describeCanary(service)} /></p>`,
        )}
      </div>
      ${
        canChange(id) &&
        html`<div class="buttons">
          <${ChangeButton} class="primary" disabled=${waiting.every((service) => service.isHeld)} title="Promote ${stack ?? name}"
            change=${{ kind: "promote", ...target }}>Promote<//>
          <${ChangeButton} title="Abort the canary of ${stack ?? name}" change=${{ kind: "abort", ...target }}>Abort<//>
        </div>`
      }
    </div>
  `;
}

const describeCanary = ({ canary, isHeld }) =>
  canary ||
  (isHeld ? "Its canary waits for the services that it depends on." : "An update waits at its canary.");
