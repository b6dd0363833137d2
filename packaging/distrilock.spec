# packaging/rpm builds this, and defines the macros that begin with distrilock_. The programs are
# compiled before, by packaging/programs, and so there is no source package.
#
# The scriptlets call systemctl themselves: systemd's macros exist only where rpm is the system's
# package manager.

Name:           distrilock
Version:        %{distrilock_version}
Release:        %{distrilock_release}
Summary:        Named locks for every host that can mount a directory
License:        %{distrilock_license}
URL:            %{distrilock_homepage}
BugURL:         %{distrilock_issues}
Packager:       %{distrilock_maintainer}
Group:          System Environment/Daemons

# rpmbuild adds the libraries. The units need this systemd, and run sleep(1).
Requires:       systemd >= 252
Requires:       coreutils
# Scheduled jobs follow the calendar of a time zone.
Requires:       tzdata
Requires(post): systemd
Requires(preun): systemd
Requires(preun): findutils
Requires(postun): systemd
Requires(posttrans): systemd

%description
distrilockd grants a lock to one session at a time. A lock lasts exactly as
long as its session's connection. All the daemon needs is a directory, on a
local disk or on an NFSv4 server that many hosts share.

The command distrilock runs programs under a lock and ends them if the lock
is lost. It also shows who holds a lock and who is waiting for it.

%prep

%build

%install
cd "%{distrilock_source}"
packaging/install DESTDIR="%{buildroot}" BUILD="%{distrilock_build}"
install -D -m 0644 packaging/default "%{buildroot}/etc/default/distrilock"
install -D -m 0644 -t "%{buildroot}/usr/share/licenses/distrilock" LICENSE-APACHE LICENSE-MIT
cd "%{buildroot}"
mv usr/share/doc/distrilock/third-party-notices usr/share/licenses/distrilock
mv usr/share/zsh/vendor-completions usr/share/zsh/site-functions
%{__strip} usr/bin/distrilock usr/sbin/distrilockd
gzip -9n usr/share/man/man*/*

%post
systemd-sysusers distrilock.conf || :
systemd-tmpfiles --create distrilock.conf || :
journalctl --update-catalog || :
if [ "$1" = 1 ]; then
    systemctl --no-reload preset distrilock.socket || :
fi
if [ -d /run/systemd/system ]; then
    systemctl daemon-reload || :
fi

%preun
if [ "$1" = 0 ]; then
    # Sockets first, so that none of them starts the daemon again.
    if [ -d /run/systemd/system ]; then
        systemctl stop 'distrilock*.socket' || :
        systemctl stop 'distrilock*.timer' 'distrilock*.service' || :
    fi
    # The links of enabled units and instances.
    find /etc/systemd/system -type l -lname '*/lib/systemd/system/distrilock*' -delete || :
fi

%postun
if [ "$1" = 0 ] && [ -d /run/systemd/system ]; then
    systemctl daemon-reload || :
fi

%posttrans
# An upgrade leaves the sockets alone, and restarts the daemons, which hand their sessions over.
if [ -d /run/systemd/system ]; then
    systemctl try-restart distrilock.service 'distrilock@*.service' || :
fi

%files
%config(noreplace) /etc/default/distrilock
# The package does not need needrestart, and so owns its directories too.
%dir /etc/needrestart
%dir /etc/needrestart/conf.d
%config(noreplace) /etc/needrestart/conf.d/distrilock.conf
/usr/bin/distrilock
/usr/sbin/distrilockd
/usr/lib/systemd/catalog/*
/usr/lib/systemd/system/*
/usr/lib/sysusers.d/*
/usr/lib/tmpfiles.d/*
/usr/share/distrilock
/usr/share/man/man*/*
# The package does not need the shells, and so owns their directories too.
/usr/share/bash-completion
/usr/share/fish
/usr/share/zsh
%doc /usr/share/doc/distrilock
%license /usr/share/licenses/distrilock
%ghost %dir %attr(0755, root, root) /run/distrilock

%changelog
* %{distrilock_date} %{distrilock_maintainer} - %{version}-%{release}
- New release. docs/operating/upgrading.md says what to do.
