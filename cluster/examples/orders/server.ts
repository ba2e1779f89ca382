/** Serves a JSON API over HTTP: `PUT /orders/ID`, `GET /orders/ID` and `GET /stock/ITEM`. */

import { createServer, type IncomingMessage, type Server } from "node:http";
import { json } from "node:stream/consumers";
import type { Database } from "balsa";
import { findOrder, type Order, placeOrder, stockOf } from "./orders.ts";

type Answer = readonly [status: number, body: unknown];

export function createOrderServer(db: Database): Server {
  return createServer(async (request, response) => {
    const [status, body] = await answer(db, request).catch((error: Error): Answer => {
      // The customer's client should resend the same order.
      return [503, { error: error.message }];
    });
    response.writeHead(status, { "content-type": "application/json" });
    response.end(JSON.stringify(body));
  });
}

async function answer(db: Database, request: IncomingMessage): Promise<Answer> {
  const [, kind, name = ""] = (request.url ?? "").split("/").map(decodeURIComponent);
  if (kind === "stock" && request.method === "GET") {
    const quantity = await stockOf(db, name);
    return quantity === undefined ? [404, { error: "no such item" }] : [200, { quantity }];
  }
  if (kind === "orders" && request.method === "GET") {
    const order = await findOrder(db, name);
    return order === undefined ? [404, { error: "no such order" }] : [200, order];
  }
  if (kind === "orders" && request.method === "PUT") {
    const { item, quantity } = (await json(request).catch(() => ({}))) as Partial<Order>;
    if (typeof item !== "string" || !Number.isInteger(quantity) || Number(quantity) < 1) {
      return [400, { error: "an order has an item and a quantity from 1" }];
    }
    const order = await placeOrder(db, { id: name, item, quantity: Number(quantity) });
    return order === null ? [409, { error: "not enough in stock" }] : [200, order];
  }
  return [404, { error: "not found" }];
}
