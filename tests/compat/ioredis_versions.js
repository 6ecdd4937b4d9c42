'use strict';
/* The test matrix for ioredis: each version in package.json with each protocol that it supports. */

module.exports = [
  { name: 'ioredis 5', Redis: require('ioredis'), options: {} },
  { name: 'ioredis 6', Redis: require('ioredis6'), options: { protocol: 2 } },
  { name: 'ioredis 6 RESP3', Redis: require('ioredis6'), options: { protocol: 3 } },
];
