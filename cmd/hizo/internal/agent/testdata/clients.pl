# clients.pl SOCKET SECRET N get|follow|orphan
#
# Forks N processes. When all exist, each asks the agent for the secret, and prints "+" if it got it. They live until stdin ends.
# With orphan, each dies at once and leaves its stream to a child.
use strict;
use POSIX ();
use Socket;

my ($path, $secret, $n, $mode) = @ARGV;
$SIG{PIPE} = 'IGNORE';    # a process that dies without printing would make the test wait forever

sub ask {
    socket(my $conn, AF_UNIX, SOCK_STREAM, 0) or die $!;
    connect($conn, pack_sockaddr_un($path)) or die $!;
    # The agent closes a connection that sends nothing for 10 seconds. Among thousands of runnable
    # processes, this one can wait that long for a CPU.
    defined syswrite $conn, "GET $_[0] HTTP/1.0\r\n\r\n" or return $!{EPIPE} ? ask(@_) : die $!;
    sysread $conn, my $response, 1024;
    $response =~ /^\S+ 200/ or die "rejected: $response";
    return $conn;
}

pipe my $start, my $starter;
for (1 .. $n) {
    next if fork // die $!;
    close $starter;
    sysread $start, my $byte, 1;
    my $stream;
    my $ok = eval {
        $stream = ask("/v1/processes/$$") if $mode ne 'get';
        close ask("/v1/secrets/$secret" . ($stream ? "?process=$$" : ''));
    };
    syswrite STDOUT, $ok ? '+' : '-';
    sysread STDIN, $byte, 1 unless $mode eq 'orphan' && fork;
    POSIX::_exit(0);
}
close $starter;
1 while wait > 0;
