# Tells rpm what RHEL 9 has installed. The container is Debian's, whose files rpm does not know.

Name:      base
Version:   9
Release:   1
Summary:   What RHEL 9 has installed
License:   MIT
BuildArch: noarch
Provides:  system-release, system-release(releasever) = 9
Provides:  /bin/sh, coreutils, findutils, systemd = 252, tzdata, rtld(GNU_HASH)
Provides:  ld-linux-x86-64.so.2()(64bit), ld-linux-x86-64.so.2(GLIBC_2.3)(64bit)
Provides:  ld-linux-aarch64.so.1()(64bit), ld-linux-aarch64.so.1(GLIBC_2.17)(64bit)
Provides:  libc.so.6()(64bit), libgcc_s.so.1()(64bit), libm.so.6()(64bit)
%(for version in 2.2.5 2.3 2.3.2 2.3.3 2.3.4 $(seq -f 2.%%g 4 34); do
    echo "Provides: libc.so.6(GLIBC_$version)(64bit), libm.so.6(GLIBC_$version)(64bit)"
done)
Provides:  libgcc_s.so.1(GCC_3.0)(64bit), libgcc_s.so.1(GCC_3.3)(64bit), libgcc_s.so.1(GCC_4.2.0)(64bit)

%description
%{summary}.

%files
