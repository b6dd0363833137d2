import assert from "node:assert/strict";
import { test } from "node:test";
import { liveController } from "../dist/signal.js";

test("each signal catches up by itself, and has its own reason", () => {
  const seen: number[] = [];
  const controllers = Array.from({ length: 1000 }, (_, index) => liveController(() => seen.push(index)));
  for (const [index, controller] of controllers.entries()) {
    assert.equal(controller.signal.aborted, false);
    assert.deepEqual(seen.splice(0), [index]);
    controller.abort(index);
    assert.equal(controller.signal.reason, index);
    seen.length = 0;
  }
});
