/** The package's entry "balsa/opentelemetry": a span for each call, by the semantic conventions for database clients. */

import {
  type Attributes,
  type Context,
  context,
  type Span,
  SpanKind,
  SpanStatusCode,
  type Tracer,
  type TracerProvider,
  trace,
} from "@opentelemetry/api";
import { type CallMessage, type RetryMessage, subscribe } from "../../client/diagnostics.ts";
import { invalid } from "../../client/options.ts";
import { checkNames } from "../../model/option-names.ts";
import { addressAttributes, callAttributes, describeError } from "./attributes.ts";

/** Options of `BalsaInstrumentation`. */
export interface BalsaInstrumentationConfig {
  /** Default true. */
  readonly enabled?: boolean;
  /** Records parameter values, literals in SQL, and all error messages. They may contain personal data. Default false. */
  readonly captureValues?: boolean;
}

/**
 * Makes a span for each call of all clients and adapters of this thread, from its construction until `disable()`.
 * It uses the global tracer provider, or that of the SDK among whose `instrumentations` it is.
 *
 * @example
 * new NodeSDK({ instrumentations: [new BalsaInstrumentation()] }).start();
 */
export class BalsaInstrumentation {
  readonly instrumentationName = "balsa";
  readonly instrumentationVersion = "0.1.0";
  /** `caller`: the span that was active at the start of the call. */
  readonly #spans = new WeakMap<CallMessage, { span: Span; caller: Span | undefined }>();
  #tracer: Tracer = trace.getTracer(this.instrumentationName, this.instrumentationVersion);
  #captureValues = false;
  #unsubscribe: (() => void)[] = [];

  /** @throws BalsaError INVALID_ARGUMENT for a bad or unknown option */
  constructor(config: BalsaInstrumentationConfig = {}) {
    this.setConfig(config);
  }

  /** Replaces all options. @throws as the constructor */
  setConfig(config: BalsaInstrumentationConfig): void {
    checkNames("BalsaInstrumentation", config, ["enabled", "captureValues"]);
    const { enabled = true, captureValues = false } = config;
    for (const [name, value] of Object.entries({ enabled, captureValues })) {
      if (typeof value !== "boolean") throw invalid(name, "must be true or false");
    }
    this.#captureValues = captureValues;
    if (enabled) this.enable();
    else this.disable();
  }

  /** The options that are in effect. */
  getConfig(): BalsaInstrumentationConfig {
    return { enabled: this.#unsubscribe.length > 0, captureValues: this.#captureValues };
  }

  /** Starts to make spans. */
  enable(): void {
    if (this.#unsubscribe.length > 0) return;
    this.#unsubscribe = [
      subscribe("balsa:call:start", (call) => this.#start(call)),
      subscribe("balsa:retry", (retry) => this.#retry(retry)),
      subscribe("balsa:call:end", (call) => this.#end(call)),
    ];
  }

  /** Stops making spans. Those of calls in progress are not exported. */
  disable(): void {
    for (const unsubscribe of this.#unsubscribe.splice(0)) unsubscribe();
  }

  /** Uses this provider instead of the global one. */
  setTracerProvider(provider: TracerProvider): void {
    this.#tracer = provider.getTracer(this.instrumentationName, this.instrumentationVersion);
  }

  /** Called by the SDK. There are no metrics. */
  setMeterProvider(_provider: unknown): void {}

  #start(call: CallMessage): void {
    const { name, attributes } = callAttributes(call, this.#captureValues);
    const kind = call.method.startsWith("local.") ? SpanKind.INTERNAL : SpanKind.CLIENT;
    const span = this.#tracer.startSpan(name, { kind, attributes }, this.#parentOf(call));
    this.#spans.set(call, { span, caller: trace.getActiveSpan() });
  }

  /**
   * The active span, or the call's transaction unless the application has started a span inside of that. An ORM may send a
   * statement from the context of another request.
   */
  #parentOf({ transaction }: CallMessage): Context {
    const outer = transaction && this.#spans.get(transaction);
    if (outer === undefined) return context.active();
    const active = trace.getActiveSpan();
    const isSameTrace = active?.spanContext().traceId === outer.span.spanContext().traceId;
    if (isSameTrace && active !== outer.caller) return context.active();
    return trace.setSpan(context.active(), outer.span);
  }

  #retry({ call, kind, error }: RetryMessage): void {
    const attributes: Attributes = { "balsa.retry.kind": kind, "error.type": error.code };
    if (call !== undefined) this.#spans.get(call)?.span.addEvent("balsa.retry", attributes);
  }

  #end(call: CallMessage): void {
    const span = this.#spans.get(call)?.span;
    if (span === undefined) return;
    this.#spans.delete(call);
    span.setAttributes(addressAttributes(call.address));
    if (call.hasFailed) {
      const { attributes, exception } = describeError(call.error, this.#captureValues);
      span.setAttributes(attributes);
      span.recordException(exception);
      span.setStatus({ code: SpanStatusCode.ERROR, message: exception.message });
    }
    span.end();
  }
}
