/**
 * The SQL editor. It lives in a shadow root, where CodeMirror uses constructed style sheets, which
 * the CSP allows.
 */

import { acceptCompletion, autocompletion, closeBrackets } from "@codemirror/autocomplete";
import { defaultKeymap, history, historyKeymap } from "@codemirror/commands";
import { SQLite, sql } from "@codemirror/lang-sql";
import { bracketMatching, HighlightStyle, syntaxHighlighting } from "@codemirror/language";
import { Compartment, Prec } from "@codemirror/state";
import { EditorView, keymap, lineNumbers, placeholder } from "@codemirror/view";
import { tags } from "@lezer/highlight";
import { useEffect, useLayoutEffect, useRef } from "preact/hooks";

const COLORS = HighlightStyle.define([
  { tag: [tags.keyword, tags.typeName, tags.null, tags.bool], color: "var(--leader)" },
  { tag: tags.string, color: "var(--good)" },
  { tag: tags.number, color: "var(--warn)" },
  { tag: tags.comment, color: "var(--muted)", fontStyle: "italic" },
]);

const THEME = EditorView.theme({
  "&": { maxHeight: "40vh", fontSize: "13px", borderRadius: "11px 11px 0 0" },
  "&.cm-focused": { outline: "2px solid var(--accent)", outlineOffset: "-1px" },
  ".cm-scroller": { fontFamily: "var(--mono)", lineHeight: "1.6" },
  ".cm-content": { minHeight: "150px", padding: "10px 0", caretColor: "var(--text)" },
  ".cm-gutters": { background: "none", border: "0", color: "var(--muted)", padding: "0 6px" },
  ".cm-placeholder": { color: "var(--muted)" },
  ".cm-tooltip": {
    borderRadius: "7px",
    overflow: "hidden",
    background: "var(--surface)",
    border: "1px solid var(--line-strong)",
  },
  ".cm-tooltip.cm-tooltip-autocomplete > ul > li": { padding: "3px 10px" },
  ".cm-tooltip-autocomplete ul li[aria-selected]": {
    background: "var(--accent)",
    color: "var(--on-accent)",
  },
});

/**
 * When Chromium itself replaces highlighted text, it adds a `style` attribute, which violates the
 * CSP.
 */
const REPLACE_SELECTION = EditorView.domEventHandlers({
  beforeinput: ({ inputType, data }, view) => {
    if (inputType !== "insertText" || data === null || view.state.selection.main.empty)
      return false;
    view.dispatch(view.state.replaceSelection(data), {
      userEvent: "input.type",
      scrollIntoView: true,
    });
    return true;
  },
});

const language = new Compartment();

interface Props {
  readonly text: string;
  /** The columns of each table, for completion. */
  readonly schema: Record<string, string[]>;
  readonly onChange: (text: string, selected: string) => void;
  readonly onRun: () => void;
}

/** Holding the key down would run a write repeatedly. */
const IGNORE_HELD_RUN_KEY = Prec.highest(
  EditorView.domEventHandlers({
    keydown: ({ repeat, key, ctrlKey, metaKey }) =>
      repeat && key === "Enter" && (ctrlKey || metaKey),
  }),
);

export function Editor(props: Props) {
  const host = useRef<HTMLDivElement>(null);
  const view = useRef<EditorView>(null);
  const latest = useRef(props);
  latest.current = props;

  useLayoutEffect(() => {
    if (host.current === null) return;
    const root = host.current.attachShadow({ mode: "open" });
    const run = () => {
      latest.current.onRun();
      return true;
    };
    const extensions = [
      IGNORE_HELD_RUN_KEY,
      // Tab only accepts a completion. Otherwise it leaves the editor, which keyboard users rely
      // on.
      keymap.of([
        { key: "Mod-Enter", run },
        { key: "Tab", run: acceptCompletion },
      ]),
      keymap.of([...defaultKeymap, ...historyKeymap]),
      [history(), lineNumbers(), bracketMatching(), closeBrackets(), EditorView.lineWrapping],
      [THEME, syntaxHighlighting(COLORS), language.of([]), autocompletion({ icons: false })],
      REPLACE_SELECTION,
      placeholder("SELECT sqlite_version()"),
      EditorView.contentAttributes.of({ "aria-label": "SQL" }),
      EditorView.updateListener.of(({ state, docChanged, selectionSet }) => {
        if (!docChanged && !selectionSet) return;
        const { from, to } = state.selection.main;
        latest.current.onChange(state.doc.toString(), state.sliceDoc(from, to));
      }),
    ];
    view.current = new EditorView({ doc: latest.current.text, root, parent: root, extensions });
    return () => view.current?.destroy();
  }, []);

  useEffect(() => {
    const { schema } = props;
    // Columns are also offered on their own, since most statements do not qualify them.
    const columns = [...new Set(Object.values(schema).flat())].filter((name) => /^\w+$/.test(name));
    const support = sql({ dialect: SQLite, schema, upperCaseKeywords: true });
    const bare = support.language.data.of({ autocomplete: columns });
    view.current?.dispatch({ effects: language.reconfigure([support, bare]) });
  }, [JSON.stringify(props.schema)]);

  return <div ref={host} />;
}
