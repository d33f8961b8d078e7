require_relative '../../examples/ruby/lock'

$stdout.sync = true
Lock.hold(Redis.new(port: Integer(ENV.fetch('PROXY_PORT'))), ENV.fetch('KEY'), ttl: 15_000) do |lock|
  pause = Integer(ENV.fetch('BLOCK_S'))
  loop do
    began = Process.clock_gettime(Process::CLOCK_REALTIME, :millisecond)
    lock.check
    puts began
    sleep pause
    pause = 0.2
  end
end
