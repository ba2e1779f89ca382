/**
 * Shows which database a page uses, and opens another one. A cluster without named databases shows
 * nothing.
 */

import { useId } from "preact/hooks";
import { DATABASE } from "../api.ts";
import { useCall } from "../hooks.ts";
import { Badge } from "../ui/layout.tsx";

export function DatabaseChoice() {
  const id = useId();
  const { data } = useCall("databases", {});
  const names = data?.names ?? [];
  if (DATABASE === "main" && names.length === 0) return null;
  const open = (event: SubmitEvent) => {
    event.preventDefault();
    const database = `${new FormData(event.target as HTMLFormElement).get("database")}`.trim();
    location.search = `${new URLSearchParams({ database })}`;
  };
  return (
    <>
      <Badge tone="accent">{DATABASE}</Badge>
      <form class="row push" onSubmit={open}>
        <input
          class="field"
          name="database"
          pattern="[a-z0-9][a-z0-9_\-]{0,62}"
          list={id}
          placeholder="Another database"
          aria-label="Database"
          autocomplete="off"
          required
        />
        <datalist id={id}>
          {["main", ...names].map((name) => (
            <option key={name} value={name} />
          ))}
        </datalist>
        <button type="submit" class="button">
          Open
        </button>
      </form>
    </>
  );
}
