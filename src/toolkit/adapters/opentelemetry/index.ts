/**
 * Entry point "balsa/opentelemetry": creates a span for each call, following the semantic
 * conventions for database clients.
 */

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
import { invalid } from "../../../client/options/options.ts";
import {
  type CallMessage,
  type RetryMessage,
  subscribe,
} from "../../../client/tracking/diagnostics.ts";
import { checkNames } from "../../../model/option-names.ts";
import { addressAttributes, callAttributes, describeError } from "./attributes.ts";

/** Options for `BalsaInstrumentation`. */
export interface BalsaInstrumentationConfig {
  /** Whether to create spans. Default true. */
  readonly enabled?: boolean;
  /**
   * Whether to record parameter values, SQL literals and all error messages, which may contain
   * personal data. Default false.
   */
  readonly captureValues?: boolean;
}

/**
 * OpenTelemetry instrumentation that creates a span for every call made by a Balsa client or
 * adapter in this thread. It is active from construction until `disable()`, and uses the global
 * tracer provider unless it is registered with an SDK.
 *
 * @example
 * new NodeSDK({ instrumentations: [new BalsaInstrumentation()] }).start();
 */
export class BalsaInstrumentation {
  readonly instrumentationName = "balsa";
  readonly instrumentationVersion = "0.5.0";
  /** The spans of calls in progress. `caller` is the span that was active when the call started. */
  readonly #spans = new WeakMap<CallMessage, { span: Span; caller: Span | undefined }>();
  #tracer: Tracer = trace.getTracer(this.instrumentationName, this.instrumentationVersion);
  #captureValues = false;
  #unsubscribe: (() => void)[] = [];

  /** @throws BalsaError INVALID_ARGUMENT if an option is invalid or unknown */
  constructor(config: BalsaInstrumentationConfig = {}) {
    this.setConfig(config);
  }

  /**
   * Replaces all options. Omitted options revert to their defaults.
   *
   * @throws BalsaError INVALID_ARGUMENT if an option is invalid or unknown
   * @example
   * const instrumentation = new BalsaInstrumentation();
   * instrumentation.setConfig({ ...instrumentation.getConfig(), captureValues: true });
   */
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

  /**
   * Returns the current options.
   *
   * @example
   * const { enabled, captureValues } = new BalsaInstrumentation().getConfig(); // true, false
   */
  getConfig(): BalsaInstrumentationConfig {
    return { enabled: this.#unsubscribe.length > 0, captureValues: this.#captureValues };
  }

  /**
   * Starts creating spans.
   *
   * @example
   * const instrumentation = new BalsaInstrumentation({ enabled: false });
   * process.once("SIGUSR2", () => instrumentation.enable());
   */
  enable(): void {
    if (this.#unsubscribe.length > 0) return;
    this.#unsubscribe = [
      subscribe("balsa:call:start", (call) => this.#start(call)),
      subscribe("balsa:retry", (retry) => this.#retry(retry)),
      subscribe("balsa:call:end", (call) => this.#end(call)),
    ];
  }

  /**
   * Stops creating spans. The spans of calls still in progress are not exported.
   *
   * @example
   * const instrumentation = new BalsaInstrumentation();
   * await db.sql`SELECT count(*) FROM city`.get();
   * instrumentation.disable();
   */
  disable(): void {
    for (const unsubscribe of this.#unsubscribe.splice(0)) unsubscribe();
  }

  /**
   * Uses the given tracer provider instead of the global one.
   *
   * @example
   * import { NodeTracerProvider } from "@opentelemetry/sdk-trace-node";
   *
   * new BalsaInstrumentation().setTracerProvider(new NodeTracerProvider());
   */
  setTracerProvider(provider: TracerProvider): void {
    this.#tracer = provider.getTracer(this.instrumentationName, this.instrumentationVersion);
  }

  /**
   * Does nothing, because this instrumentation records no metrics. The SDK requires the method.
   * @internal
   */
  setMeterProvider(_provider: unknown): void {}

  #start(call: CallMessage): void {
    const { name, attributes } = callAttributes(call, this.#captureValues);
    const kind = call.method.startsWith("local.") ? SpanKind.INTERNAL : SpanKind.CLIENT;
    const span = this.#tracer.startSpan(name, { kind, attributes }, this.#parentOf(call));
    this.#spans.set(call, { span, caller: trace.getActiveSpan() });
  }

  /**
   * Chooses the parent of a call's span. Inside a transaction this is the transaction's span,
   * unless the application has started its own span within it. The active span alone is unreliable:
   * an ORM may send a statement from another request's context.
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
    // Only the outcome shows which parts of the text are names.
    if (call.sql !== null && !this.#captureValues) span.setAttribute("db.query.text", call.sql);
    if (call.hasFailed) {
      const { attributes, exception } = describeError(call.error, this.#captureValues);
      span.setAttributes(attributes);
      span.recordException(exception);
      span.setStatus({ code: SpanStatusCode.ERROR, message: exception.message });
    }
    span.end();
  }
}
