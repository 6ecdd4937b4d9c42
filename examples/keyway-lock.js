'use strict';
/*
 * A Keyway lock that renews itself through any proxy, and reports a loss before its lease ends.
 *
 * Copy this file into your application. It needs Node.js 26 and ioredis 5, or later. See docs/develop/locks.md.
 */

const { randomUUID } = require('node:crypto');
const { setTimeout: sleep } = require('node:timers/promises');
const Redis = require('ioredis');

// These are fractions of the lease.
const RENEW_AFTER = 0.2;
const LOST_AFTER = 0.8; // The rest of the lease is your time to stop working.
const REPLY_TIMEOUT = 0.1;

const RETRY_DELAY_MS = 50;
const TRANSIENT_ERRORS = /^(NOQUORUM|INDOUBT|TIMEOUT|TRYAGAIN|CLUSTERDOWN|LOADING)/;

/** Another owner holds the lock. */
class LockBusy extends Error {}

/** Another owner may hold the lock, or may get it soon. */
class LockLost extends Error {}

async function retry(attempt, durationMs) {
  const giveUp = performance.now() + durationMs;
  for (;;) {
    try {
      return await attempt();
    } catch (error) {
      const isTransient = error.name !== 'ReplyError' || TRANSIENT_ERRORS.test(error.message);
      if (!isTransient || performance.now() >= giveUp) throw error;
    }
    await sleep(RETRY_DELAY_MS);
  }
}

/** One connection, which moves to the next proxy after a failure. Send one command at a time. */
class Proxies {
  #urls;
  #timeoutMs;
  #options;
  #client = null;

  constructor(urls, timeoutMs, options) {
    this.#urls = [...urls];
    this.#timeoutMs = timeoutMs;
    this.#options = { ...options, retryStrategy: null, enableReadyCheck: false, disconnectTimeout: 0 };
  }

  /** Sends a command once, and returns its reply. `waitMs` is how long the command may block. */
  async send(command, waitMs) {
    try {
      if (this.#client?.status !== 'ready') {
        this.close();
        this.#client = new Redis(this.#urls[0], this.#options).on('error', () => {});
        await this.#probe();
      }
      return await this.#exchange(command, waitMs);
    } catch (error) {
      this.close();
      this.#urls.push(this.#urls.shift());
      throw error;
    }
  }

  /** Avoids spending a long wait on a proxy that hangs. Any reply will do, because locks work without the shards. */
  async #probe() {
    try {
      await this.#exchange(['PING'], 0);
    } catch (error) {
      if (error.name !== 'ReplyError' || /^(WRONGPASS|NOAUTH)/.test(error.message)) throw error;
    }
  }

  #exchange(command, waitMs) {
    const client = this.#client;
    return new Promise((resolve, reject) => {
      const timer = setTimeout(() => reject(new Error('The proxy did not respond.')), waitMs + this.#timeoutMs);
      client.once('error', reject); // This has the cause, such as an untrusted certificate.
      client.call(...command).then(resolve, reject).finally(() => {
        clearTimeout(timer);
        client.off('error', reject);
      });
    });
  }

  close() {
    this.#client?.disconnect();
    this.#client = null;
  }
}

/** One attempt to hold a lock. Create a new object for each attempt. */
class KeywayLock {
  token = null; // for FENCED
  #leaseMs;
  #waitMs;
  #proxies;
  #owner = null;
  #deadline = 0; // the monotonic time at which the lock counts as lost
  #deadlineTimer;
  #lost = new AbortController();
  #ended = new AbortController(); // by a release or a loss
  #renewer;
  #released;

  /**
   * `urls` lists the proxies, such as "rediss://user:password@10.0.0.1:7379", or only their load balancer. Other options, such as
   * `tls`, go to ioredis.
   */
  constructor(urls, name, { leaseMs = 30000, waitMs = 0, ...options } = {}) {
    if (!Array.isArray(urls) || urls.length === 0) throw new TypeError('Pass an array of one or more URLs.');
    this.name = name;
    this.#leaseMs = Math.round(leaseMs);
    this.#waitMs = waitMs;
    this.#proxies = new Proxies(urls, leaseMs * REPLY_TIMEOUT, options);
  }

  /** An AbortSignal that is aborted when the lock is lost. */
  get signal() {
    return this.#lost.signal;
  }

  /** Reads the clock, so it is also correct directly after the event loop has been blocked. */
  get held() {
    return !this.#ended.signal.aborted && performance.now() < this.#deadline;
  }

  /** Throws LockLost unless the lock is held. Call it before each step of your work. */
  check() {
    if (!this.held) throw new LockLost(`The lock ${this.name} is not held.`);
  }

  /** Holds the lock while `work` runs, and returns its result. Throws like acquire(), and LockLost if the lock was lost. */
  async run(work) {
    await this.acquire();
    try {
      const result = await work(this);
      this.check();
      return result;
    } finally {
      await this.release();
    }
  }

  /** Returns the fencing token. Throws LockBusy, LockLost, or another error if no proxy can serve the request. */
  async acquire() {
    if (this.#owner !== null) throw new Error('Create a new KeywayLock for each attempt.');
    this.#owner = randomUUID();
    const waitUntil = performance.now() + this.#waitMs;
    try {
      const token = await retry(() => this.#request(waitUntil), this.#waitMs + this.#leaseMs / 2);
      if (token === null) throw new LockBusy(`Another owner holds the lock ${this.name}.`);
      // The lease began at some time during the wait. A renewal gives it a known start.
      this.#setDeadline(await retry(() => this.#renew(), this.#leaseMs / 2));
      this.check();
      this.token = token;
    } catch (error) {
      await this.#giveBack();
      throw error;
    }
    this.#renewer = this.#keepRenewing();
    return this.token;
  }

  /** Returns false if the lock had been lost. If no proxy responds, the lock expires with its lease. */
  async release() {
    if (this.token !== null) {
      if (!this.held) this.#lose();
      await (this.#released ??= this.#giveBack());
    }
    return !this.signal.aborted;
  }

  #send(subcommand, options, waitMs = 0) {
    return this.#proxies.send(['LOCK', subcommand, this.name, 'OWNER', this.#owner, ...options], waitMs);
  }

  /** With REQ, a repeated request returns the token of the first one. */
  #request(waitUntil) {
    const waitMs = Math.max(0, Math.round(waitUntil - performance.now()));
    return this.#send('ACQUIRE', ['PX', this.#leaseMs, 'WAIT', waitMs, 'REQ', this.#owner], waitMs);
  }

  /** Returns the new deadline, or 0 if the lock is lost. */
  async #renew() {
    const sent = performance.now();
    const isRenewed = Number(await this.#send('RENEW', ['PX', this.#leaseMs])) === 1;
    return isRenewed ? sent + this.#leaseMs * LOST_AFTER : 0;
  }

  async #giveBack() {
    this.#ended.abort();
    clearTimeout(this.#deadlineTimer);
    await this.#renewer;
    try {
      await retry(() => this.#send('RELEASE', ['ALL']), this.#leaseMs * 2 * REPLY_TIMEOUT);
    } catch {
      // The lease expires by itself.
    }
    this.#proxies.close();
  }

  async #keepRenewing() {
    const { signal } = this.#ended;
    let delayMs = this.#leaseMs * RENEW_AFTER;
    while (!signal.aborted) {
      try {
        await sleep(delayMs, null, { signal });
        const deadline = await this.#renew();
        if (this.held) this.#setDeadline(deadline);
        delayMs = this.#leaseMs * RENEW_AFTER;
      } catch {
        delayMs = RETRY_DELAY_MS;
      }
    }
  }

  #setDeadline(deadline) {
    this.#deadline = deadline;
    clearTimeout(this.#deadlineTimer);
    this.#deadlineTimer = setTimeout(() => this.#lose(), Math.max(0, deadline - performance.now()));
  }

  #lose() {
    if (this.#ended.signal.aborted) return;
    this.#ended.abort();
    this.#lost.abort(new LockLost(`The lock ${this.name} is lost.`));
  }
}

module.exports = { KeywayLock, LockBusy, LockLost };
