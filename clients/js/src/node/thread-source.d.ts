/** The compiled text of thread.cts, which build.mjs puts here. */
export declare const source: string;
