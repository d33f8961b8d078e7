# frozen_string_literal: true

require 'redis'
require 'securerandom'
require 'socket'

# A lock held through redlock-proxy, renewed while the block runs. Copy this file into your project; it needs only
# redis-rb.
class Lock
  class Lost < StandardError; end

  # Runs the block under the lock, and always releases it. Returns nil if another client holds the lock.
  def self.hold(redis, key, ttl: 6_000)
    lock = new(redis, key, ttl)
    return unless lock.take

    renewal = Thread.new { lock.keep }
    begin
      yield lock
    ensure
      renewal.kill
      lock.release
    end
  end

  # Milliseconds on a monotonic clock.
  def self.now = Process.clock_gettime(Process::CLOCK_MONOTONIC, :float_millisecond)

  attr_reader :owner

  def initialize(redis, key, ttl)
    @redis = redis
    @key = key
    @ttl = ttl
  end

  # Count the validity from before the request, since the reply's time in transit is unknown.
  def take(retries: 1)
    asked = Lock.now
    @owner = "#{Socket.gethostname}:#{Process.pid}:#{SecureRandom.hex(4)}"
    @token, validity = @redis.without_reconnect { @redis.call('RLOCK', @key, @ttl, 'OWNER', @owner) }
    @end = asked + validity if @token
    !@token.nil?
  rescue Redis::BaseConnectionError
    raise if retries.zero?

    # The request may have been granted, so take that lock back. It may also still arrive, and then finds the lock held.
    @token, = @redis.call('RLOCK', @key, @ttl, 'OWNER', @owner, 'TAKEOVER')
    release if @token
    take(retries: retries - 1)
  end

  def keep
    while (left = @end - Lock.now).positive?
      renew(left) if left < @ttl * 2 / 3
      sleep(0.1)
    end
  end

  def renew(left)
    asked = Lock.now
    validity = @redis.call('REXTEND', @key, @token, @ttl, 'WITHIN', [left.floor, 900].min) # less than the read timeout
    @end = validity && Lock.now < @end ? asked + validity : 0 # a loss is final
  rescue Redis::BaseError, SystemCallError, IOError
    # The previous validity still applies, and the next renewal may succeed.
  end

  # Call before each step that must not run twice. Raises Lost unless the lock is certainly still held.
  def check
    raise Lost, "#{@key} may be locked by another client" if Lock.now >= @end
  end

  def release = @redis.call('RUNLOCK', @key, @token)
end
