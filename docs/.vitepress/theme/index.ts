/** VitePress's default theme, with the console's color and a component for Mermaid diagrams. */

import mermaidUrl from "@mermaid-js/tiny/dist/mermaid.tiny.js?url";
import { useData } from "vitepress";
import DefaultTheme from "vitepress/theme";
import { defineComponent, h, onMounted, ref, watch } from "vue";
import "./style.css";

let loading: Promise<unknown> | null = null;
let rendered = 0;

/** Mermaid is large, so only a page that has a diagram loads it. */
function loadMermaid(): Promise<unknown> {
  loading ??= new Promise((onload, onerror) => {
    const script = document.createElement("script");
    document.head.append(Object.assign(script, { src: mermaidUrl, onload, onerror }));
  });
  return loading;
}

const Diagram = defineComponent({
  props: { text: String },
  setup(props) {
    const { isDark } = useData();
    const svg = ref("");
    const render = async () => {
      await loadMermaid();
      window.mermaid.initialize({ startOnLoad: false, theme: isDark.value ? "dark" : "neutral" });
      svg.value = (await window.mermaid.render(`diagram-${rendered++}`, props.text)).svg;
    };
    onMounted(() => watch(isDark, render, { immediate: true }));
    return () => (svg.value === "" ? h("pre", props.text) : h("div", { innerHTML: svg.value }));
  },
});

export default {
  extends: DefaultTheme,
  enhanceApp: ({ app }) => void app.component("Diagram", Diagram),
};
