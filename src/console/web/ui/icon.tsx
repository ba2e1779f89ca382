/**
 * Line icons on a grid of 24 by 24. They are decorative: the control that shows one also has a
 * label.
 */

const RING = "M12 3a9 9 0 1 0 0 18 9 9 0 0 0 0-18";

const PATHS = {
  cluster: "M9 3h6v6H9zM2 15h6v6H2zM16 15h6v6h-6zM10 9l-4 6M14 9l4 6M8 18h8",
  databases: "M4 6c0-4 16-4 16 0s-16 4-16 0v12c0 4 16 4 16 0V6M4 12c0 4 16 4 16 0",
  sql: "M4 6l6 6-6 6M13 18h7",
  tables: "M3 4h18v16H3zM3 10h18M9 10v10",
  activity: "M2 12h5l3-8 4 16 3-8h5",
  jobs: "M3 6l2 2 3-4M3 16l2 2 3-4M12 6h9M12 16h9",
  backups: "M3 4h18v5H3zM5 9v11h14V9M10 13h4",
  crown: "M4 18L3 7l5 4 4-6 4 6 5-4-1 11z",
  play: "M7 4l13 8-13 8z",
  stop: "M6 6h12v12H6z",
  pause: "M8 5v14M16 5v14",
  close: "M6 6l12 12M18 6L6 18",
  restart: "M4 4v5h5M4 9a8.5 8.5 0 1 1 0 6",
  isolate: "M2 12h5M17 12h5M14 5l-4 14",
  link: "M2 12h6M16 12h6M8 8h8v8H8z",
  download: "M12 3v12M7 10l5 5 5-5M4 20h16",
  copy: "M9 9h11v11H9zM5 15H4V4h11v1",
  check: `${RING}M8 12l3 3 5-6`,
  info: `${RING}M12 11v5M12 8v.1`,
  alert: "M12 3l10 17H2zM12 10v4M12 17v.1",
  theme: `${RING}v18M12 8h4M12 12h6M12 16h4`,
  exit: "M10 4H4v16h6M9 12h12M17 8l4 4-4 4",
  lock: "M5 11h14v10H5zM8 11V7a4 4 0 0 1 8 0v4",
};

export type IconName = keyof typeof PATHS;

export function Icon({ name }: { name: IconName }) {
  return (
    <svg class="icon" viewBox="0 0 24 24" aria-hidden="true">
      <path d={PATHS[name]} />
    </svg>
  );
}
