// The members on a ring, with the links along which the leader replicates. Positions do not depend on roles, so a
// failover shows as a change of colour and links.

import { number } from "../../lib/format.js";
import { leaderOf, roleOf } from "../../lib/health.js";
import { svg } from "../../ui/dom.js";

const [WIDTH, BOX_WIDTH, BOX_HEIGHT, MAX_NAME_LENGTH] = [380, 104, 48, 13];

/** @param {import("../../lib/health.js").Cluster} cluster */
export function diagram(cluster) {
  const { members, isKvs } = cluster;
  const [xRadius, yRadius] = [
    members.length > 1 ? Math.max(132, 21 * members.length) : 0,
    Math.max(96, 19 * members.length),
  ];
  const places = members.map((member, index) => {
    const angle = 2 * Math.PI * (index / members.length - (members.length === 2 ? 0.25 : 0));
    return {
      member,
      role: roleOf(cluster, member),
      x: Math.round(xRadius * Math.sin(angle)),
      y: Math.round(-yRadius * Math.cos(angle)),
    };
  });
  const source = places.find(({ member }) => (isKvs ? member.name === cluster.self : member === leaderOf(cluster)));
  const links = places.map(({ member, role, x, y }) => {
    if (!source || source.member.error || source.member === member) return null;
    const lag = member.lag ? `${number(member.lag)}${isKvs ? " s" : ""} behind` : member.lag === 0 && "in sync";
    const label = svg("text", { x: (x + source.x) / 2, y: (y + source.y) / 2 + 4 }, member.error ? "no contact" : lag);
    return svg(
      "g",
      `link ${role.toLowerCase()}`,
      svg("path", { d: `M${source.x} ${source.y}L${x} ${y}` }),
      members.length < 6 && label,
    );
  });
  const boxes = places.map(({ member: { name }, role, x, y }) =>
    svg(
      "g",
      { class: `member ${role.toLowerCase()}`, transform: `translate(${x} ${y})` },
      svg("rect", { x: -BOX_WIDTH / 2, y: -BOX_HEIGHT / 2, width: BOX_WIDTH, height: BOX_HEIGHT, rx: 10 }),
      svg(
        "text",
        { y: -3, class: "name" },
        name.length > MAX_NAME_LENGTH ? `…${name.slice(1 - MAX_NAME_LENGTH)}` : name,
      ),
      svg("text", { y: 13 }, role),
    ),
  );
  const [top, bottom] = [Math.min, Math.max].map((extreme) => extreme(...places.map(({ y }) => y)));
  const width = Math.max(WIDTH, 2 * xRadius + BOX_WIDTH + 4);
  const viewBox = `${-width / 2} ${top - 30} ${width} ${bottom - top + 60}`;
  const description = places.map(({ member, role }) => `${member.name}: ${role}`).join(", ");
  return svg("svg", { class: "diagram", viewBox, role: "img", "aria-label": description }, links, boxes);
}
