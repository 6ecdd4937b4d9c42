# Sidekiq 6 for test_queue_backlog.py: two queues. Every tenth job is scheduled, and every tenth is pushed on its own.

action, port, count = ARGV
ENV['REDIS_URL'] = "redis://127.0.0.1:#{port}/0"

require 'sidekiq'
require 'sidekiq/api'
require 'sidekiq/launcher'

Sidekiq.logger = Logger.new($stderr, level: Logger::ERROR)
Redis.sadd_returns_boolean = false if Redis.respond_to?(:sadd_returns_boolean=) # avoids a warning for each push

class Report
  include Sidekiq::Worker

  def perform(number)
    $stdout.syswrite("#{number}\n")
  end
end

if action == 'enqueue'
  single, bulk = (0...count.to_i).partition { |n| n % 10 < 2 }
  single.each { |n| n.even? ? Report.perform_in(0.1, n) : Report.perform_async(n) }
  bulk.each_slice(100).zip(%w[default low].cycle) do |numbers, queue|
    Sidekiq::Client.push_bulk('class' => Report, 'queue' => queue, 'args' => numbers.map { |n| [n] })
  end
else
  Sidekiq.options.merge!(queues: %w[default low], concurrency: 4, timeout: 5, tag: '', labels: [])
  Sidekiq.error_handlers << proc { |error| warn(error.full_message) || exit!(1) }
  Sidekiq::Launcher.new(Sidekiq.options).run
  # Sidekiq's own poller does not start for ten seconds.
  loop do
    Sidekiq::Scheduled::Enq.new.enqueue_jobs
    sleep 0.1
  end
end
