/**
 * The building blocks of the pages: cards, tables, notices, and the empty, loading and error
 * states.
 */

import type { ComponentChildren } from "preact";
import { useId, useLayoutEffect, useRef } from "preact/hooks";
import { CallError } from "../api.ts";
import type { Loaded } from "../hooks.ts";
import { Icon, type IconName } from "./icon.tsx";

export type Tone = "good" | "warn" | "bad" | "leader" | "accent" | "neutral";
type Parent<Props> = Props & { children?: ComponentChildren };

export function PageTitle({ title, children }: Parent<{ title: string }>) {
  return (
    <div class="row page-title">
      <h1>{title}</h1>
      {children}
    </div>
  );
}

export function Card(props: Parent<{ title: string; tools?: ComponentChildren; class?: string }>) {
  const id = useId();
  return (
    <section class={`card ${props.class ?? ""}`} aria-labelledby={id}>
      <header>
        <h2 id={id}>{props.title}</h2>
        {props.tools}
      </header>
      {props.children}
    </section>
  );
}

export function Badge({ tone, children }: Parent<{ tone: Tone }>) {
  return <span class={`badge ${tone}`}>{children}</span>;
}

export function Stat({ label, tone, children }: Parent<{ label: string; tone?: Tone | null }>) {
  return (
    <div>
      <dt>{label}</dt>
      <dd class={tone ?? undefined}>{children}</dd>
    </div>
  );
}

/** An area that can be scrolled with the keyboard too. */
export function Scroll({ children }: Parent<object>) {
  return (
    // biome-ignore lint/a11y/noNoninteractiveTabindex: Safari does not make scrolling areas focusable by itself
    <div class="scroll" tabIndex={0}>
      {children}
    </div>
  );
}

/** A column whose name starts with "#" has numbers, and is aligned to the right. */
export function DataTable({ columns, children }: Parent<{ columns: string[] }>) {
  const head = columns.map((name) => (
    <th class={name.startsWith("#") ? "number" : ""}>{name.replace("#", "")}</th>
  ));
  return (
    <Scroll>
      <table>
        <thead>
          <tr>{head}</tr>
        </thead>
        <tbody>{children}</tbody>
      </table>
    </Scroll>
  );
}

export function Notice({ tone, children }: Parent<{ tone: Tone }>) {
  return (
    <div class={`notice ${tone}`} role={tone === "bad" ? "alert" : "status"}>
      <Icon name={tone === "good" ? "check" : tone === "neutral" ? "info" : "alert"} />
      <div>{children}</div>
    </div>
  );
}

const OUTCOMES = {
  "not-applied": null,
  applied: "The write has taken effect despite this error. Do not repeat it.",
  unknown: "If this was a write, it may have taken effect. Check before you repeat it.",
};

export function ErrorNotice({ error, children }: Parent<{ error: Error }>) {
  const facts = error instanceof CallError ? error.facts : null;
  const index = facts?.statementIndex ?? 0;
  return (
    <Notice tone="bad">
      <strong>
        {facts?.code}
        {index > 0 && ` in statement ${index + 1}`}
      </strong>
      <p>{error.message.length > 2_000 ? `${error.message.slice(0, 2_000)}…` : error.message}</p>
      <strong>{facts && OUTCOMES[facts.outcome]}</strong>
      {children}
    </Notice>
  );
}

export function Empty({ icon, title, children }: Parent<{ icon: IconName; title: string }>) {
  return (
    <div class="empty">
      <Icon name={icon} />
      <strong>{title}</strong>
      <p>{children}</p>
    </div>
  );
}

export function Loading({ label = "Loading…" }) {
  return (
    <div class="empty" role="status">
      <span class="spinner" />
      {label}
    </div>
  );
}

/** Renders data once it has arrived, below the error of the latest call if that failed. */
export function Await<Data>(props: {
  of: Loaded<Data>;
  children: (data: Data) => ComponentChildren;
}) {
  const { data, error, reload } = props.of;
  return (
    <>
      {error && (
        <ErrorNotice error={error}>
          <p class="row">
            {data !== null && "What you see below is out of date."}
            <button type="button" class="button small" onClick={reload}>
              Try again
            </button>
          </p>
        </ErrorNotice>
      )}
      {data === null ? !error && <Loading /> : props.children(data)}
    </>
  );
}

export function Dialog(props: Parent<{ title: string; onClose: () => void }>) {
  const dialog = useRef<HTMLDialogElement>(null);
  useLayoutEffect(() => dialog.current?.showModal(), []);
  return (
    <dialog class="card" ref={dialog} aria-label={props.title} onClose={props.onClose}>
      <header>
        <h2>{props.title}</h2>
        <button type="button" class="button small push" onClick={() => dialog.current?.close()}>
          Close
        </button>
      </header>
      <div class="stack padded">{props.children}</div>
    </dialog>
  );
}
