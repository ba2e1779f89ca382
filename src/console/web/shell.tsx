/**
 * The frame around the pages. It polls the cluster on every page, so that the charts and the
 * timeline have no gaps.
 */

import { useEffect, useRef, useState } from "preact/hooks";
import type { ConsoleSession } from "../protocol.ts";
import { ClusterPage } from "./cluster/cluster-page.tsx";
import { ClusterHistory } from "./cluster/history.ts";
import { Notify, Session, useCall } from "./hooks.ts";
import { ActivityPage } from "./pages/activity-page.tsx";
import { BackupsPage } from "./pages/backups-page.tsx";
import { DatabasesPage } from "./pages/databases-page.tsx";
import { JobsPage } from "./pages/jobs-page.tsx";
import { SqlPage } from "./sql/sql-page.tsx";
import { TablesPage } from "./sql/tables-page.tsx";
import { Icon } from "./ui/icon.tsx";
import { ErrorNotice, Notice } from "./ui/layout.tsx";
import { toggleTheme } from "./ui/theme.ts";

const PAGES = {
  cluster: "Cluster",
  databases: "Databases",
  sql: "SQL",
  tables: "Tables",
  activity: "Activity",
  jobs: "Jobs",
  backups: "Backups",
};
type Page = keyof typeof PAGES;
const NAMES = Object.keys(PAGES) as Page[];

const currentPage = () => NAMES.find((name) => location.hash === `#${name}`) ?? "cluster";

export function Shell({ session }: { session: ConsoleSession }) {
  const [page, setPage] = useState(currentPage);
  const [message, setMessage] = useState<string | Error | null>(null);
  const [history] = useState(() => new ClusterHistory());
  const main = useRef<HTMLElement>(null);
  const cluster = useCall("cluster", {}, 1_000);
  if (cluster.data !== null) history.add(cluster.data);

  useEffect(() => {
    const navigate = () => setPage(currentPage());
    addEventListener("hashchange", navigate);
    return () => removeEventListener("hashchange", navigate);
  }, []);
  useEffect(() => {
    document.title = `${PAGES[page]} · Balsa`;
  }, [page]);

  return (
    <Session.Provider value={session.role}>
      <Notify.Provider value={setMessage}>
        <div class="shell">
          <Sidebar page={page} session={session} skip={() => main.current?.focus()} />
          <main class="stack" ref={main} tabIndex={-1}>
            {page === "cluster" && <ClusterPage cluster={cluster} history={history} />}
            {/* It stays mounted, so that looking at another page neither cancels a statement nor loses its result. */}
            <SqlPage isShown={page === "sql"} />
            {page === "databases" && <DatabasesPage />}
            {page === "tables" && <TablesPage />}
            {page === "activity" && <ActivityPage />}
            {page === "jobs" && <JobsPage />}
            {page === "backups" && <BackupsPage />}
            {message !== null && <Toast message={message} close={() => setMessage(null)} />}
          </main>
        </div>
      </Notify.Provider>
    </Session.Provider>
  );
}

export function Brand() {
  return (
    <div class="brand">
      <img src="icon.svg" width={26} height={26} alt="" />
      Balsa
    </div>
  );
}

function Sidebar(props: { page: Page; session: ConsoleSession; skip: () => void }) {
  const { user, role, node, version } = props.session;
  const signOut = () => {
    sessionStorage.clear();
    location.reload();
  };
  return (
    <header class="sidebar">
      <button type="button" class="button skip" onClick={props.skip}>
        Skip to content
      </button>
      <Brand />
      <nav aria-label="Pages">
        {NAMES.map((name) => (
          <a href={`#${name}`} aria-current={name === props.page ? "page" : undefined}>
            <Icon name={name} />
            {PAGES[name]}
          </a>
        ))}
      </nav>
      <div class="account">
        {user !== null && (
          <p>
            <strong>{user}</strong> <span class="badge neutral">{role}</span>
          </p>
        )}
        {user !== null && (
          <button type="button" onClick={signOut}>
            <Icon name="exit" />
            <span>Sign out</span>
          </button>
        )}
        <button type="button" onClick={toggleTheme}>
          <Icon name="theme" />
          <span>Switch theme</span>
        </button>
        <p class="muted version">
          v{version} · {node === null ? "development" : `node ${node}`}
        </p>
      </div>
    </header>
  );
}

/** An error stays until the user dismisses it. */
function Toast({ message, close }: { message: string | Error; close: () => void }) {
  useEffect(() => {
    const timer = message instanceof Error ? undefined : setTimeout(close, 5_000);
    return () => clearTimeout(timer);
  }, [message]);
  return (
    <div class="toast">
      {message instanceof Error ? (
        <ErrorNotice error={message} />
      ) : (
        <Notice tone="good">{message}</Notice>
      )}
      <button type="button" aria-label="Dismiss" onClick={close}>
        <Icon name="close" />
      </button>
    </div>
  );
}
